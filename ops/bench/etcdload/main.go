// etcdload is the load generator for etcd: it runs a workload with the official Go client and prints the result.
//
//	etcdload '{"endpoints": [...], "workload": "put", "clients": 256, "connections": 24, ...}'
//
// It runs `clients` goroutines with one call under way each (a closed loop). They share `connections` connections, which go
// to the endpoints in turn, as in etcd's own benchmark. nativeload.py does the same for kvorum. Both have the same
// specification, workloads (workloads.py describes them), definition of a latency and events on standard output:
//
//	{"event": "begin"}            the warm-up is over, the window is open
//	{"event": "end"}              the window is closed
//	{"event": "result", ...}      the last line
//
// A latency begins before the call and ends after its answer was read and checked. Only calls that are answered inside the
// window count.
package main

import (
	"bytes"
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand"
	randv2 "math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

type specification struct {
	Endpoints   []string `json:"endpoints"`
	Workload    string   `json:"workload"`
	Clients     int      `json:"clients"`
	Connections int      `json:"connections"`
	Keys        int      `json:"keys"`
	ValueBytes  int      `json:"value_bytes"`
	Warmup      float64  `json:"warmup_seconds"`
	Window      float64  `json:"window_seconds"`
	Timeout     float64  `json:"timeout_seconds"`
	Seed        int64    `json:"seed"`
	Watchers    int      `json:"watchers"` // watchers of all keys during the workload
	Rate        float64  `json:"rate"`     // calls a second; 0: as many as possible

	Compaction float64 `json:"compaction_seconds"` // time between two compactions of all history; 0: none
	Pause      float64 `json:"pause_seconds"`      // mean of the random pause before each call
	Shuffled   bool    `json:"shuffled"`           // "fill" writes the keys in random order

	Noisy    bool   `json:"noisy"`    // the workload is one of noise.go
	Revision int64  `json:"revision"` // the start revision of its watchers, or that of coordination.go
	User     string `json:"user"`     // also the password; empty: no login
	TLS      string `json:"tls"`      // see tlsConfig
}

type result struct {
	Event       string   `json:"event"`
	Operations  int      `json:"operations"`
	Answered    int      `json:"answered"` // successful calls, also those outside the window
	Seconds     float64  `json:"seconds"`
	Mean        float64  `json:"mean_ms"`
	P50         float64  `json:"p50_ms"`
	P99         float64  `json:"p99_ms"`
	Errors      int      `json:"errors"`
	FirstErrors []string `json:"first_errors"`
	Lost        int      `json:"lost"`
}

const (
	putsPerFill = 100 // etcd takes 128 operations in a transaction
	sampleEvery = 64  // the last write to every 64th key is remembered
	readBackMax = 500
	errorsKept  = 5
)

// written is the newest acknowledged value of a sampled key, newest by revision.
type written struct {
	revision int64
	value    []byte
}

type load struct {
	spec    specification
	clients []*clientv3.Client // one per connection
	web     http.Client

	begin, end time.Time // the window
	leases     []int64

	written atomic.Int64 // newest revision of an answer

	mu      sync.Mutex
	errors  int
	first   []string
	samples map[int]written
}

// worker is one closed loop. It has its own counters until the end, so the loop takes no lock.
type worker struct {
	*load
	number    int
	calls     int
	answered  int
	random    *rand.Rand
	noise     *randv2.ChaCha8 // the bytes of values
	latencies []time.Duration
	last      int64 // revision of its last put
	replies   []moment
	stream    pb.Lease_LeaseKeepAliveClient
	session   *concurrency.Session
	owned     owned
	body      bytes.Buffer // of its last JSON response
	changes   clientv3.WatchChan
	timed     time.Duration // if not 0, the part of its last call that counts as the latency
}

// untimed is the context of a call outside the measured loop. Without a deadline, it would wait forever for a dead cluster.
func untimed() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(2*time.Minute, cancel)
	return ctx
}

func main() {
	log.SetFlags(0)
	l := &load{samples: map[int]written{}}
	if len(os.Args) != 2 {
		log.Fatal("usage: etcdload SPECIFICATION")
	}
	if err := json.Unmarshal([]byte(os.Args[1]), &l.spec); err != nil {
		log.Fatal(err)
	}
	l.web.Transport = &http.Transport{MaxIdleConnsPerHost: l.spec.Clients}
	for i := range l.spec.Connections {
		c := l.connect(l.spec.Endpoints[i%len(l.spec.Endpoints)])
		defer c.Close()
		l.clients = append(l.clients, c)
		if _, err := c.Get(untimed(), "connected", clientv3.WithSerializable()); err != nil {
			log.Fatal(err)
		}
	}
	switch {
	case l.spec.Noisy:
		l.runNoise()
	case l.spec.Workload == "bystander":
		l.runBystander()
	case l.spec.Workload == "fill":
		l.fill()
	case l.spec.Workload == "grant":
		l.grantMany()
	case l.spec.Workload == "contended":
		l.contend()
	default:
		l.run()
	}
}

func emit(event any) {
	if err := json.NewEncoder(os.Stdout).Encode(event); err != nil {
		log.Fatal(err)
	}
}

func key(i int) string { return fmt.Sprintf("key-%08d", i) }

// value returns the key, followed by new random bytes, so that a wrong answer is noticed and nothing can be compressed.
func (w *worker) value(key string) []byte {
	v := make([]byte, w.spec.ValueBytes)
	w.noise.Read(v[copy(v, key):])
	return v
}

// fill writes every key once.
func (l *load) fill() {
	started := time.Now()
	starts := make(chan int)
	step := max(1, min(putsPerFill, (1<<20)/l.spec.ValueBytes)) // within the limit of a request
	name := key
	if l.spec.Shuffled {
		order := rand.New(rand.NewSource(l.spec.Seed)).Perm(l.spec.Keys)
		name = func(i int) string { return key(order[i]) }
	}
	var group sync.WaitGroup
	for n := range l.spec.Clients {
		group.Add(1)
		go func() {
			defer group.Done()
			w := l.worker(n)
			for start := range starts {
				var puts []clientv3.Op
				for i := start; i < min(start+step, l.spec.Keys); i++ {
					puts = append(puts, clientv3.OpPut(name(i), string(w.value(name(i)))))
				}
				if _, err := l.clients[n%len(l.clients)].Txn(untimed()).Then(puts...).Commit(); err != nil {
					log.Fatal(err)
				}
			}
		}()
	}
	for start := 0; start < l.spec.Keys; start += step {
		starts <- start
	}
	close(starts)
	group.Wait()
	emit(result{Event: "result", Operations: l.spec.Keys, Seconds: time.Since(started).Seconds()})
}

func (l *load) worker(n int) *worker {
	var seed [32]byte // not from the specification: no two workers or runs may write the same bytes
	cryptorand.Read(seed[:])
	return &worker{
		load: l, number: n, random: rand.New(rand.NewSource(l.spec.Seed + int64(n))),
		noise: randv2.NewChaCha8(seed),
	}
}

func (l *load) run() {
	if l.spec.Workload == "keep-alive" {
		l.grant()
	}
	watchers := l.watch()
	var observers []*watcher
	if l.spec.Workload == "update" {
		observers = l.observe()
	}
	workers := make([]*worker, l.spec.Clients)
	for n := range workers {
		workers[n] = l.worker(n)
		if l.spec.Workload == "mutex" || l.spec.Workload == "handover" || l.spec.Workload == "patroni" {
			defer workers[n].openSession().Close()
		}
	}
	l.begin = time.Now().Add(seconds(l.spec.Warmup))
	l.end = l.begin.Add(seconds(l.spec.Window))
	var group sync.WaitGroup
	if l.spec.Compaction > 0 {
		group.Go(l.compact)
	}
	for n := range workers {
		group.Add(1)
		go func() {
			defer group.Done()
			workers[n].loop()
		}()
	}
	time.Sleep(time.Until(l.begin))
	emit(map[string]string{"event": "begin"})
	time.Sleep(time.Until(l.end))
	emit(map[string]string{"event": "end"})
	group.Wait()

	r := result{Event: "result", Seconds: l.spec.Window}
	var all []time.Duration
	replies := map[int64]time.Time{}
	for _, w := range workers {
		all = append(all, w.latencies...)
		r.Answered += w.answered
		for _, m := range w.replies {
			replies[m.revision] = m.at
		}
	}
	r.Operations = len(all)
	l.complete(observers, l.written.Load())
	if l.spec.Watchers > 0 {
		l.complete(watchers, l.written.Load())
		r.Operations = 0
		for _, w := range watchers {
			r.Operations += w.events
		}
		if l.spec.Rate > 0 {
			all = delays(watchers, replies)
		}
	}
	slices.Sort(all)
	for _, latency := range all {
		r.Mean += latency.Seconds() * 1e3 / float64(len(all))
	}
	r.P50, r.P99 = rank(all, 0.5), rank(all, 0.99)
	r.Lost = l.readBack()
	if l.spec.Workload == "stm" {
		l.checkBalances()
	}
	r.Errors, r.FirstErrors = l.errors, l.first
	emit(r)
}

// compact discards all history at fixed intervals, counted from the start of the warm-up.
func (l *load) compact() {
	interval := seconds(l.spec.Compaction)
	for due := l.begin.Add(interval - seconds(l.spec.Warmup)); due.Before(l.end); due = due.Add(interval) {
		time.Sleep(time.Until(due))
		ctx, cancel := context.WithTimeout(context.Background(), seconds(l.spec.Timeout))
		r, err := l.clients[0].Get(ctx, "connected")
		if err == nil {
			_, err = l.clients[0].Compact(ctx, r.Header.Revision)
		}
		cancel()
		// If nothing was written since the last compaction, there is nothing to discard.
		if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
			l.failed(fmt.Errorf("compaction: %w", err))
		}
	}
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// rank is the nearest-rank percentile in milliseconds of sorted latencies.
func rank(sorted []time.Duration, share float64) float64 {
	if len(sorted) == 0 {
		return 0
	}
	at := int(share*float64(len(sorted))+0.999999) - 1
	return sorted[min(max(at, 0), len(sorted)-1)].Seconds() * 1e3
}

func (w *worker) loop() {
	for {
		if w.spec.Rate > 0 { // the workers take the calls in turn, and each call begins when it is due
			due := float64(w.number+w.calls*w.spec.Clients) / w.spec.Rate
			time.Sleep(time.Until(w.begin.Add(seconds(due - w.spec.Warmup))))
		}
		w.pause()
		started := time.Now()
		if !started.Before(w.end) {
			return
		}
		// Each worker keeps its connection, so that every node gets its share of the calls. If there is only one
		// worker, it uses the connections in turn, so that it reaches every node.
		connection := w.number % len(w.clients)
		if w.spec.Clients == 1 {
			connection = w.calls % len(w.clients)
		}
		w.calls++
		err := w.call(w.clients[connection])
		now := time.Now()
		if err != nil {
			w.failed(err)
			time.Sleep(10 * time.Millisecond)
			continue
		}
		w.answered++
		if !now.Before(w.begin) && now.Before(w.end) {
			w.latencies = append(w.latencies, cmp.Or(w.timed, now.Sub(started)))
			if w.spec.Rate > 0 {
				w.replies = append(w.replies, moment{w.last, now})
			}
		}
	}
}

func (w *worker) call(c *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(w.spec.Timeout))
	defer cancel()
	i := w.random.Intn(w.spec.Keys)
	k := key(i)
	switch w.spec.Workload {
	case "put":
		return w.put(ctx, c, i, k)
	case "keep-alive":
		return w.keepAlive(c)
	case "txn", "txn-previous":
		return w.txn(ctx, c, i, k)
	case "update":
		return w.update(ctx, c, i)
	case "page":
		return w.page(ctx, c, i)
	case "mutex":
		return w.mutex(ctx, k)
	case "handover":
		return w.handOver(ctx)
	case "event":
		return w.putUntilEvent(ctx)
	case "stm":
		return w.transfer(ctx, c, i)
	case "kubernetes":
		return w.kubernetes(ctx, c)
	case "patroni":
		return w.patroni(ctx, c)
	case "list":
		return w.list(ctx, c, 0)
	case "list-pages":
		return w.list(ctx, c, pageKeys)
	case "queue":
		return w.job(ctx, c)
	case "past-list":
		return w.pastList(ctx, c)
	case "past-count":
		return w.pastCount(ctx, c)
	case "txn-count":
		return w.putAndCount(ctx, c)
	case "sorted", "sorted-limit", "filtered":
		return w.selection(ctx, c)
	case "json":
		return w.listJSON(ctx)
	case "get":
		return w.get(ctx, c, k)
	case "get-serializable":
		return w.get(ctx, c, k, clientv3.WithSerializable())
	case "mixed":
		if w.random.Intn(10) == 0 {
			return w.put(ctx, c, i, k)
		}
		return w.get(ctx, c, k)
	}
	return fmt.Errorf("no such workload: %s", w.spec.Workload)
}

func (w *worker) put(ctx context.Context, c *clientv3.Client, i int, k string) error {
	v := w.value(k)
	r, err := c.Put(ctx, k, string(v))
	if err != nil {
		return err
	}
	w.wrote(r.Header.Revision)
	w.remember(i, r.Header.Revision, v)
	return nil
}

func (w *worker) wrote(revision int64) {
	w.last = revision
	for {
		newest := w.written.Load()
		if newest >= revision || w.written.CompareAndSwap(newest, revision) {
			return
		}
	}
}

// txn puts and reads a key if it exists (it always does). The workloads differ in the compare, the failure branch and
// the put's options.
func (w *worker) txn(ctx context.Context, c *clientv3.Client, i int, k string) error {
	v := w.value(k)
	exists, otherwise := clientv3.Compare(clientv3.Version(k), ">", 0), []clientv3.Op(nil)
	var options []clientv3.OpOption
	switch w.spec.Workload {
	case "txn":
		exists, otherwise = clientv3.Compare(clientv3.CreateRevision(k), ">", 0), []clientv3.Op{clientv3.OpGet(k)}
	case "txn-previous":
		options = append(options, clientv3.WithPrevKV())
	}
	r, err := c.Txn(ctx).If(exists).Then(clientv3.OpPut(k, string(v), options...), clientv3.OpGet(k)).Else(otherwise...).Commit()
	if err != nil {
		return err
	}
	if !r.Succeeded || len(r.Responses) != 2 {
		return fmt.Errorf("txn on %s took the wrong branch", k)
	}
	if kvs := r.Responses[1].GetResponseRange().GetKvs(); len(kvs) != 1 || !bytes.Equal(kvs[0].Value, v) {
		return fmt.Errorf("txn on %s did not read what it put", k)
	}
	previous := r.Responses[0].GetResponsePut().GetPrevKv()
	if len(options) > 0 && (previous == nil || !bytes.HasPrefix(previous.Value, []byte(k))) {
		return fmt.Errorf("txn on %s did not return the previous value", k)
	}
	w.remember(i, r.Header.Revision, v)
	return nil
}

func (w *worker) get(ctx context.Context, c *clientv3.Client, k string, options ...clientv3.OpOption) error {
	r, err := c.Get(ctx, k, options...)
	if err != nil {
		return err
	}
	if len(r.Kvs) != 1 || len(r.Kvs[0].Value) != w.spec.ValueBytes || !bytes.HasPrefix(r.Kvs[0].Value, []byte(k)) {
		return fmt.Errorf("get of %s gave something else", k)
	}
	return nil
}

func (l *load) failed(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errors++
	if len(l.first) < errorsKept {
		l.first = append(l.first, err.Error())
	}
}

func (l *load) remember(i int, revision int64, value []byte) {
	if i%sampleEvery != 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.samples[i].revision < revision {
		l.samples[i] = written{revision, value}
	}
}

// readBack reads sampled keys from the nodes in turn and compares them with the newest acknowledged write. If calls failed, a
// key may hold a newer write, which is no loss.
func (l *load) readBack() (lost int) {
	read := 0
	for i, w := range l.samples {
		if read == readBackMax {
			break
		}
		r, err := l.clients[read%len(l.clients)].Get(untimed(), key(i))
		read++
		switch {
		case err != nil:
			l.failed(err)
		case len(r.Kvs) != 1, r.Kvs[0].ModRevision < w.revision, r.Kvs[0].ModRevision > w.revision && l.errors == 0:
			lost++
		case r.Kvs[0].ModRevision == w.revision && !bytes.Equal(r.Kvs[0].Value, w.value):
			lost++
		}
	}
	return lost
}
