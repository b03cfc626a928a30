// A minimal kvorum client: a put, a get, a lease and a watch at one node.
// docs/develop/write-a-client.md says how to generate the package kvorumpb, and how to run this.
package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/go-zeromq/zmq4"
	"google.golang.org/protobuf/proto"

	pb "kvorum/bindings/minimal/kvorumpb"
)

const (
	methodHello, methodRange, methodPut, methodWatch          = 1, 2, 3, 7
	methodLeaseGrant, methodLeaseRevoke, methodLeaseKeepAlive = 8, 9, 10
	kindCall, kindStreamOpen, kindStreamMessage               = 0, 2, 3
)

// header precedes the payload of each record.
type header struct {
	Length       uint32
	Method, Kind uint8
	Status       uint16
	ID           uint64
}

// connection is a DEALER socket with one request or stream in flight. Any failure ends the program.
type connection struct {
	socket zmq4.Socket
	batch  bytes.Buffer // the unread records of the last frame
}

var lastID uint64

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// failAfter ends the program with this message, unless the timer is stopped in time.
func failAfter(limit time.Duration, message string) *time.Timer {
	return time.AfterFunc(limit, func() { log.Fatal(message) })
}

// connect waits for the handshake. The socket never reconnects, so no request reaches a later process.
func connect(endpoint string) *connection {
	timer := failAfter(2*time.Second, "no connection within 2 s: the request was not sent")
	defer timer.Stop()
	socket := zmq4.NewDealer(context.Background(), zmq4.WithDialerMaxRetries(-1), zmq4.WithAutomaticReconnect(false))
	check(socket.Dial(endpoint))
	return &connection{socket: socket}
}

// send sends a batch of one record.
func (c *connection) send(method, kind uint8, id uint64, message proto.Message) {
	payload, err := proto.Marshal(message)
	check(err)
	head, err := binary.Append(nil, binary.LittleEndian, header{uint32(len(payload)), method, kind, 0, id})
	check(err)
	check(c.socket.Send(zmq4.NewMsg(append(head, payload...))))
}

// receive fills message from the next record that arrives with this ID.
func (c *connection) receive(id uint64, message proto.Message) {
	timer := failAfter(10*time.Second, "no response within 10 s: the request may have been applied")
	defer timer.Stop()
	for {
		for c.batch.Len() == 0 { // an empty frame has no records
			frame, err := c.socket.Recv()
			if err != nil {
				log.Fatalf("the connection was lost (%v): the request may have been applied", err)
			}
			c.batch.Write(frame.Bytes())
		}
		var head header
		check(binary.Read(&c.batch, binary.LittleEndian, &head))
		payload := c.batch.Next(int(head.Length))
		if head.Status != 0 {
			log.Fatalf("error %d: %s", head.Status, payload)
		}
		if head.ID == id {
			check(proto.Unmarshal(payload, message))
			return
		}
	}
}

// call sends a request and fills response.
func (c *connection) call(method uint8, request, response proto.Message) {
	lastID++
	c.send(method, kindCall, lastID, request)
	c.receive(lastID, response)
}

// watch returns a function that waits for the next response for a key, on a connection of its own.
// The first response says that the watch is created.
func watch(endpoint string, key []byte) func() *pb.WatchResponse {
	watches := connect(endpoint)
	var hello pb.HelloResponse
	watches.call(methodHello, &pb.HelloRequest{Protocol: 1, Watches: true}, &hello)
	if !hello.Watches {
		log.Fatal("this node is too old to serve watches on its request port")
	}
	lastID++
	stream := lastID
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}
	watches.send(methodWatch, kindStreamOpen, stream, &pb.WatchStreamOptions{})
	watches.send(methodWatch, kindStreamMessage, stream, &pb.WatchRequest{RequestUnion: create})
	return func() *pb.WatchResponse {
		var response pb.WatchResponse
		watches.receive(stream, &response)
		if response.Canceled {
			log.Fatal("the watch was canceled: ", response.CancelReason)
		}
		return &response
	}
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 || !strings.HasPrefix(os.Args[1], "tcp://") {
		log.Fatal("usage: minimal tcp://HOST:PORT")
	}
	endpoint := os.Args[1]
	key := []byte("minimal/greeting")
	calls := connect(endpoint)
	calls.call(methodHello, &pb.HelloRequest{Protocol: 1}, &pb.HelloResponse{})
	nextResponse := watch(endpoint, key)
	nextResponse() // the watch sees every change from now on

	var lease pb.LeaseGrantResponse
	calls.call(methodLeaseGrant, &pb.LeaseGrantRequest{TTL: 10}, &lease)
	var put pb.PutResponse
	calls.call(methodPut, &pb.PutRequest{Key: key, Value: []byte("hello"), Lease: lease.ID}, &put)
	fmt.Println("put at revision", put.Header.Revision)
	var found pb.RangeResponse
	calls.call(methodRange, &pb.RangeRequest{Key: key}, &found)
	for _, pair := range found.Kvs {
		fmt.Println("got", string(pair.Value))
	}
	var renewed pb.LeaseKeepAliveResponse
	calls.call(methodLeaseKeepAlive, &pb.LeaseKeepAliveRequest{ID: lease.ID}, &renewed)
	if renewed.TTL == 0 {
		log.Fatal("the lease has expired")
	}
	fmt.Println("renewed the lease for", renewed.TTL, "s")
	calls.call(methodLeaseRevoke, &pb.LeaseRevokeRequest{ID: lease.ID}, &pb.LeaseRevokeResponse{}) // deletes the key

	for {
		for _, event := range nextResponse().Events {
			fmt.Println("watch saw", event.Type)
			if event.Type == pb.Event_DELETE {
				return
			}
		}
	}
}
