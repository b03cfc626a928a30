module kvorum/bindings/minimal

go 1.27

require (
	github.com/pebbe/zmq4 v1.4.0
	google.golang.org/protobuf v1.36.12
)
