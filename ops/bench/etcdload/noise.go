// The noisy clients of the section `noisy`, which noisy.py describes. Each runs for the window, prints its result, and
// exits without waiting for its calls. Failed calls are counted and repeated, because a member may refuse such a client.

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	burstInterval = 2 * time.Second
	burstWriters  = 10
	overtimeMax   = 5 * time.Second // after the window, for watchers that are not served yet
)

type noise struct {
	*load
	completed atomic.Int64 // successful calls, or received events
}

func (l *load) runNoise() {
	n := &noise{load: l}
	n.begin = time.Now()
	n.end = n.begin.Add(seconds(n.spec.Window))
	var served *float64
	switch n.spec.Workload {
	case "burst":
		served = n.burst()
	case "resume":
		served = n.resume()
	case "stalled":
		n.startWatchers(n.stall)
		n.flood(&n.completed)
	case "json-watchers", "json-watchers-200":
		n.startWatchers(n.watchJSON)
		n.flood(new(atomic.Int64))
	default:
		n.flood(&n.completed)
	}
	time.Sleep(time.Until(n.end))
	n.mu.Lock()
	emit(map[string]any{
		"event": "result", "per_second": float64(n.completed.Load()) / time.Since(n.begin).Seconds(),
		"served_seconds": served, "errors": n.errors, "first_errors": n.first,
	})
	os.Exit(0)
}

// flood starts the workers, which add their successful calls to `completed`.
func (n *noise) flood(completed *atomic.Int64) {
	for number := range n.spec.Clients {
		go func() {
			w, c := n.worker(number), n.clients[number%len(n.clients)]
			for ; ; w.calls++ {
				if n.spec.Rate > 0 {
					time.Sleep(time.Until(n.begin.Add(seconds(float64(number+w.calls*n.spec.Clients) / n.spec.Rate))))
				}
				if err := n.call(w, c); err != nil {
					n.failed(err)
					time.Sleep(10 * time.Millisecond)
				} else {
					completed.Add(1)
				}
			}
		}()
	}
}

func (n *noise) call(w *worker, c *clientv3.Client) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(n.spec.Timeout))
	defer cancel()
	first, end := key(0), key(n.spec.Keys)
	all, one := clientv3.WithRange(end), clientv3.WithLimit(1)
	switch n.spec.Workload {
	case "lists":
		err = w.list(ctx, c, 0)
	case "abandoned":
		_, err = c.Get(ctx, first, all, one, clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend))
	case "oldest":
		_, err = c.Get(ctx, first, all, one, clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	case "counts":
		err = w.putAndCount(ctx, c)
	case "txn-lists":
		err = w.listThrice(ctx, c)
	case "json-lists":
		err = w.listJSON(ctx)
	case "mutex":
		if w.session == nil { // its lease must not expire during a later scenario
			if w.session, err = concurrency.NewSession(c, concurrency.WithTTL(leaseSeconds)); err != nil {
				return err
			}
		}
		err = w.mutex(ctx, first)
	case "small-puts", "large-puts", "stalled", "json-watchers", "json-watchers-200":
		name := key(w.random.Intn(n.spec.Keys))
		_, err = c.Put(ctx, name, string(w.value(name)))
	case "leases":
		_, err = c.Grant(ctx, 2)
	case "logins":
		_, err = c.Authenticate(ctx, n.spec.User, n.spec.User)
	case "reconnects":
		another := n.connect(n.spec.Endpoints[0])
		defer another.Close()
		_, err = another.Get(ctx, "connected")
	default:
		log.Fatal("no such noise: ", n.spec.Workload)
	}
	return err
}

// listThrice lists all keys three times in one read-only transaction.
func (w *worker) listThrice(ctx context.Context, c *clientv3.Client) error {
	list := clientv3.OpGet(key(0), clientv3.WithRange(key(w.spec.Keys)))
	r, err := c.Txn(ctx).Then(list, list, list).Commit()
	if err != nil {
		return err
	}
	listed := 0
	for _, response := range r.Responses {
		listed += len(response.GetResponseRange().Kvs)
	}
	return w.expectKeys(listed, 3*w.spec.Keys)
}

func (l *load) post(ctx context.Context, endpoint, path string, body any, read func(io.Reader) error) error {
	url := "http://" + endpoint + "/v3/" + path
	response, err := l.web.Do(must(http.NewRequestWithContext(ctx, "POST", url, bytes.NewReader(must(json.Marshal(body))))))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", path, response.Status)
	}
	return read(response.Body)
}

// startWatchers runs `watch` once for each watcher.
func (n *noise) startWatchers(watch func() error) {
	for range n.spec.Watchers {
		go func() {
			if err := watch(); err != nil {
				n.failed(err)
			}
		}()
	}
}

// stall watches all keys over a new connection and reads no event. clientv3's watcher would read and queue them.
func (n *noise) stall() error {
	stream, err := pb.NewWatchClient(n.connect(n.spec.Endpoints[0]).ActiveConnection()).Watch(context.Background())
	if err != nil {
		return err
	}
	return create(stream, &pb.WatchCreateRequest{Key: []byte(key(0)), RangeEnd: []byte(key(n.spec.Keys))})
}

func create(stream pb.Watch_WatchClient, request *pb.WatchCreateRequest) error {
	return stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}})
}

func (n *noise) watchJSON() error {
	request := map[string]map[string][]byte{"create_request": {"key": []byte(key(0))}}
	return n.post(context.Background(), n.spec.Endpoints[0], "watch", request, func(body io.Reader) error {
		for lines := bufio.NewReader(body); ; {
			line, err := lines.ReadBytes('\n')
			if err != nil {
				return fmt.Errorf("a JSON watch has ended: %w", err)
			}
			n.completed.Add(int64(bytes.Count(line, []byte(`"mod_revision"`))))
		}
	})
}

// round is one event for each watcher.
type round struct {
	began, served time.Time
	events        atomic.Int64
	done          chan struct{} // closed when `served` is set
}

// watchEach watches each of the last keys, with one stream on each connection. A watcher's first event belongs to the
// first round, and so on. The returned channel is closed when all watchers are created.
func (n *noise) watchEach(rounds []*round) chan struct{} {
	var created atomic.Int64
	all, allCreated := int64(n.spec.Watchers), make(chan struct{})
	for number, c := range n.clients {
		stream := must(pb.NewWatchClient(c.ActiveConnection()).Watch(context.Background()))
		go func() {
			for i := n.spec.Keys - n.spec.Watchers + number; i < n.spec.Keys; i += len(n.clients) {
				if create(stream, &pb.WatchCreateRequest{Key: []byte(key(i)), StartRevision: n.spec.Revision}) != nil {
					return // Recv has the reason
				}
			}
		}()
		go func() {
			received := map[int64]int{} // by watcher
			for {
				r, err := stream.Recv()
				if err == nil && r.Canceled {
					err = fmt.Errorf("a watcher was canceled: %s", r.CancelReason)
				}
				if err != nil {
					n.failed(err)
					return
				}
				if r.Created && created.Add(1) == all {
					close(allCreated)
				}
				for range r.Events {
					if received[r.WatchId] == len(rounds) {
						log.Fatal("a watcher has received too many events")
					}
					if round := rounds[received[r.WatchId]]; round.events.Add(1) == all {
						round.served = time.Now()
						close(round.done)
					}
					received[r.WatchId]++
					n.completed.Add(1)
				}
			}
		}()
	}
	return allCreated
}

// inTime waits until `done` is closed, at most until the end of the overtime.
func (n *noise) inTime(done chan struct{}) bool {
	select {
	case <-done:
		return true
	case <-time.After(time.Until(n.end.Add(overtimeMax))):
		return false
	}
}

// slowest returns the seconds that the slowest round took, or nil if a watcher was not served.
func (n *noise) slowest(rounds []*round) *float64 {
	var longest float64
	for _, round := range rounds {
		if !n.inTime(round.done) {
			return nil
		}
		longest = max(longest, round.served.Sub(round.began).Seconds())
	}
	return &longest
}

// resume watches keys that have changed once since the specified revision.
func (n *noise) resume() *float64 {
	rounds := []*round{{began: time.Now(), done: make(chan struct{})}}
	n.watchEach(rounds)
	return n.slowest(rounds)
}

// burst writes all watched keys at each interval. A round begins when it is due, even if the one before is unfinished.
func (n *noise) burst() *float64 {
	rounds := make([]*round, int(math.Ceil(n.spec.Window/burstInterval.Seconds())))
	for i := range rounds {
		rounds[i] = &round{done: make(chan struct{})}
	}
	if !n.inTime(n.watchEach(rounds)) {
		return nil
	}
	for i, round := range rounds {
		round.began = time.Now().Add(time.Duration(i) * burstInterval)
	}
	go func() {
		for _, round := range rounds {
			time.Sleep(time.Until(round.began))
			n.writeAll()
		}
	}()
	return n.slowest(rounds)
}

func (n *noise) writeAll() {
	var writers sync.WaitGroup
	for number := range burstWriters {
		writers.Go(func() {
			w := n.worker(number)
			for start := number * putsPerFill; start < n.spec.Keys; start += burstWriters * putsPerFill {
				var puts []clientv3.Op
				for i := start; i < min(start+putsPerFill, n.spec.Keys); i++ {
					puts = append(puts, clientv3.OpPut(key(i), string(w.value(key(i)))))
				}
				if _, err := n.clients[number%len(n.clients)].Txn(untimed()).Then(puts...).Commit(); err != nil {
					n.failed(err)
				}
			}
		})
	}
	writers.Wait()
}
