// Command history calls a cluster through etcd's Go client, with short deadlines, and prints each call and its result
// as a line of JSON. It ends when its standard input ends. It builds with the client of etcd 3.5 and of 3.7.
//
// Every put has a value of its own, so a value that the cluster has stored twice is a request that was applied twice.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"
)

var (
	endpoints = flag.String("endpoints", "", "host:port of each member, separated by commas")
	prefix    = flag.String("prefix", "", "of all keys and values")
	seed      = flag.Int64("seed", 0, "chooses the calls and their deadlines")
	callers   = flag.Int("callers", 8, "number of calls in flight")
	keys      = flag.Int("keys", 64, "number of keys")
	deadline  = flag.Duration("deadline", 0, "of every call; 0 draws short ones")
	resend    = flag.Bool("resend", false, "send a failed put once more, to show that the check detects it")
)

// call is one line of the output. Times are nanoseconds since the start.
type call struct {
	Caller   int    `json:"caller"`
	Kind     string `json:"kind"` // put, get or swap
	Key      string `json:"key"`
	Value    string `json:"value"`
	Expected string `json:"expected"` // the value that a swap compares with
	Called   int64  `json:"called"`
	Returned int64  `json:"returned"`
	Response []byte `json:"response"` // protobuf; null after an error
	Code     int    `json:"code"`
	Text     string `json:"text"`
}

// caller makes one call after the other.
type caller struct {
	client *clientv3.Client
	number int
	random *rand.Rand
	seen   map[string]string // the last value that it has read or written, by key
}

func (c *caller) draw(count int) call {
	key := fmt.Sprintf("%s/%d", *prefix, c.random.Intn(*keys))
	kind := []string{"put", "put", "put", "swap", "get"}[c.random.Intn(5)]
	value := fmt.Sprintf("%s-%d-%d", *prefix, c.number, count)
	return call{Caller: c.number, Kind: kind, Key: key, Value: value, Expected: c.seen[key]}
}

// send returns the response as a protobuf message. Most deadlines are short; the others let calls succeed on a busy
// machine.
func (c *caller) send(next *call) (any, error) {
	timeout := time.Duration(5_000+c.random.Intn(40_000)) * time.Microsecond
	if c.random.Intn(10) == 0 {
		timeout *= 10
	}
	if *deadline != 0 {
		timeout = *deadline
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if c.number%4 == 0 {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	switch next.Kind {
	case "put":
		response, err := c.client.Put(ctx, next.Key, next.Value, clientv3.WithPrevKV())
		if err == nil {
			c.seen[next.Key] = next.Value
		}
		return (*pb.PutResponse)(response), err
	case "swap":
		same := clientv3.Compare(clientv3.Value(next.Key), "=", next.Expected)
		put := clientv3.OpPut(next.Key, next.Value)
		response, err := c.client.Txn(ctx).If(same).Then(put).Else(clientv3.OpGet(next.Key)).Commit()
		return (*pb.TxnResponse)(response), err
	default:
		response, err := c.client.Get(ctx, next.Key)
		if err == nil && len(response.Kvs) > 0 {
			c.seen[next.Key] = string(response.Kvs[0].Value)
		}
		return (*pb.RangeResponse)(response), err
	}
}

func (c *caller) perform(next *call, start time.Time) {
	next.Called = time.Since(start).Nanoseconds()
	response, err := c.send(next)
	if err != nil && *resend && next.Kind == "put" {
		response, err = c.send(next)
	}
	next.Returned = time.Since(start).Nanoseconds()
	var known rpctypes.EtcdError
	switch {
	case err == nil:
		data, err := encoding.GetCodecV2("proto").Marshal(response)
		if err != nil {
			log.Fatal(err)
		}
		next.Response = data.Materialize()
	case errors.As(err, &known):
		next.Code, next.Text = int(known.Code()), known.Error()
	default:
		next.Code, next.Text = int(status.Code(err)), status.Convert(err).Message()
	}
}

func main() {
	flag.Parse()
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ","), Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	var stopped atomic.Bool
	var running sync.WaitGroup
	var printing sync.Mutex
	output, start := json.NewEncoder(os.Stdout), time.Now()
	for number := range *callers {
		c := caller{client, number, rand.New(rand.NewSource(*seed<<16 + int64(number))), map[string]string{}}
		running.Go(func() {
			for count := 0; !stopped.Load(); count++ {
				next := c.draw(count)
				c.perform(&next, start)
				printing.Lock()
				if err := output.Encode(next); err != nil {
					log.Fatal(err)
				}
				printing.Unlock()
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Fatal(err)
	}
	stopped.Store(true)
	running.Wait()
}
