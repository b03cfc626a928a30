// The workload "bystander" is the well-behaved client of the section `noisy`. It prints {"event": "begin"} when it is set
// up, runs until its standard input is closed, and prints its result.
//
// It is an open loop: a call begins when it is due, whether or not earlier ones have returned, so a stall is not hidden.
// A call that fails counts with the whole timeout.

package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	listedPrefix, listedKeys       = "bystander/listed/", 10
	writtenKey                     = "bystander/written"
	heldPrefix                     = "bystander/held/"
	heldLeases, heldLeaseSeconds   = 3, 5
	bystanderCallsOfAKindPerSecond = 20
)

type bystander struct {
	*load
	client    *clientv3.Client
	awaited   sync.Map                   // by the value of a put: a channel that is closed when its event arrives
	latencies map[string][]time.Duration // by kind; guarded by mu, like term
	term      uint64                     // the highest in a response
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (l *load) runBystander() {
	b := &bystander{load: l, client: l.clients[0], latencies: map[string][]time.Duration{}}
	for i := range listedKeys {
		b.term = must(b.client.Put(untimed(), listedPrefix+key(i), "listed")).Header.RaftTerm
	}
	firstTerm := b.term
	var leases []func() bool
	for i := range heldLeases {
		leases = append(leases, b.holdLease(heldPrefix+key(i)))
	}
	events := b.client.Watch(context.Background(), writtenKey, clientv3.WithCreatedNotify())
	if created := <-events; !created.Created {
		log.Fatal("the watcher was not created: ", created.Err())
	}
	go b.listen(events)
	emit(map[string]string{"event": "begin"})
	b.callUntilEndOfInput()

	var checks sync.WaitGroup
	held := make([]bool, heldLeases)
	for i, isHeld := range leases {
		checks.Go(func() { held[i] = isHeld() })
	}
	checks.Wait()
	p99 := map[string]float64{}
	for kind, latencies := range b.latencies {
		slices.Sort(latencies)
		p99[kind] = rank(latencies, 0.99)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	emit(map[string]any{
		"event": "result", "p99_ms": p99, "errors": b.errors, "first_errors": b.first, "elections": b.term - firstTerm,
		"lost_leases": len(slices.DeleteFunc(held, func(isHeld bool) bool { return isHeld })),
	})
}

// holdLease attaches a key to a new lease and keeps the lease alive. The returned function tells whether both the
// client and the cluster still have it. If the cluster does not respond, that is a failed call.
func (b *bystander) holdLease(name string) func() bool {
	id := must(b.client.Grant(untimed(), heldLeaseSeconds)).ID
	must(b.client.Put(untimed(), name, "", clientv3.WithLease(id)))
	renewals, expired := must(b.client.KeepAlive(context.Background(), id)), make(chan struct{})
	go func() {
		for range renewals {
		}
		close(expired)
	}()
	return func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), seconds(b.spec.Timeout))
		defer cancel()
		r, err := b.client.Get(ctx, name)
		if err != nil {
			b.failed(fmt.Errorf("get of a leased key: %w", err))
		} else if b.saw(r.Header); len(r.Kvs) == 0 {
			return false
		}
		select {
		case <-expired:
			return false
		default:
			return true
		}
	}
}

func (b *bystander) listen(responses clientv3.WatchChan) {
	for r := range responses {
		for _, event := range r.Events {
			if arrived, ok := b.awaited.LoadAndDelete(string(event.Kv.Value)); ok {
				close(arrived.(chan struct{}))
			}
		}
	}
}

func (b *bystander) callUntilEndOfInput() {
	closed := make(chan struct{})
	go func() {
		must(io.Copy(io.Discard, os.Stdin))
		close(closed)
	}()
	calls := []func(time.Time){
		b.putAndAwaitEvent,
		func(due time.Time) { b.read("get", due, 1, listedPrefix+key(0)) },
		func(due time.Time) { b.read("list", due, listedKeys, listedPrefix, clientv3.WithPrefix()) },
	}
	interval := time.Second / time.Duration(bystanderCallsOfAKindPerSecond*len(calls))
	var pending sync.WaitGroup
	defer pending.Wait()
	for n, began := 0, time.Now(); ; n++ {
		due := began.Add(time.Duration(n) * interval)
		select {
		case <-closed:
			return
		case <-time.After(time.Until(due)):
			pending.Go(func() { calls[n%len(calls)](due) })
		}
	}
}

// putAndAwaitEvent measures both the put and its event from the start of the put.
func (b *bystander) putAndAwaitEvent(due time.Time) {
	value, arrived := due.Format(time.RFC3339Nano), make(chan struct{})
	b.awaited.Store(value, arrived)
	written := b.measure("put", due, func(ctx context.Context) error {
		_, err := b.client.Put(ctx, writtenKey, value)
		return err
	})
	if written {
		b.measure("event", due, func(ctx context.Context) error {
			select {
			case <-arrived:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}
}

func (b *bystander) read(kind string, due time.Time, keys int, name string, options ...clientv3.OpOption) {
	b.measure(kind, due, func(ctx context.Context) error {
		r, err := b.client.Get(ctx, name, options...)
		if err != nil {
			return err
		}
		b.saw(r.Header)
		if len(r.Kvs) != keys {
			return fmt.Errorf("%d keys instead of %d", len(r.Kvs), keys)
		}
		return nil
	})
}

func (b *bystander) measure(kind string, due time.Time, call func(context.Context) error) (succeeded bool) {
	ctx, cancel := context.WithDeadline(context.Background(), due.Add(seconds(b.spec.Timeout)))
	defer cancel()
	err := call(ctx)
	latency := time.Since(due)
	if err != nil {
		b.failed(fmt.Errorf("%s: %w", kind, err))
		latency = seconds(b.spec.Timeout)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.latencies[kind] = append(b.latencies[kind], latency)
	return err == nil
}

func (b *bystander) saw(header *pb.ResponseHeader) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.term = max(b.term, header.RaftTerm)
}
