module kvorum/bindings/minimal

go 1.27

require (
	github.com/go-zeromq/zmq4 v0.17.0
	google.golang.org/protobuf v1.36.12
)

require (
	github.com/go-zeromq/goczmq/v4 v4.2.2 // indirect
	golang.org/x/sync v0.25.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)
