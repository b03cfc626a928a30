// The workloads of the section `coordination`. coordination.py describes them and prepares their data.

package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	queuePrefix, versionedPrefix = "queue/", "versioned/"
	oldestKeys                   = 10
	warmupHandOvers              = 20
	joiningSessions              = 20
	filteredOneIn                = 10
)

// job appends a job to the queue, reads the first job, and deletes its own, so that the queue stays short.
func (w *worker) job(ctx context.Context, c *clientv3.Client) error {
	name := fmt.Sprintf("%s%020d-%d", queuePrefix, time.Now().UnixNano(), w.number)
	if _, err := c.Put(ctx, name, string(w.value(name))); err != nil {
		return err
	}
	first, err := c.Get(ctx, queuePrefix, clientv3.WithFirstKey()...)
	if err != nil {
		return err
	}
	if len(first.Kvs) != 1 || string(first.Kvs[0].Key) > name || first.Count > int64(w.spec.Clients) {
		return fmt.Errorf("a queue with %s has %d jobs and begins with %v", name, first.Count, first.Kvs)
	}
	deleted, err := c.Delete(ctx, name)
	if err == nil && deleted.Deleted != 1 {
		return fmt.Errorf("the job %s was lost", name)
	}
	return err
}

// contend counts the hand-overs of one mutex. The sessions join a few at a time, because a burst of them is a scenario
// of the section `noisy`, and its backlog would reach into the window.
func (l *load) contend() {
	ctx, cancel := context.WithCancel(context.Background())
	var handOvers atomic.Int64
	var group sync.WaitGroup
	setup := untimed()
	waiting := func() int {
		return int(must(l.clients[0].Get(setup, "lock/"+key(0), clientv3.WithPrefix(), clientv3.WithCountOnly())).Count)
	}
	for n := range l.spec.Clients {
		for n%joiningSessions == 0 && waiting() < n-joiningSessions {
			time.Sleep(10 * time.Millisecond)
		}
		group.Go(func() {
			w := l.worker(n)
			defer w.openSession().Close()
			for ctx.Err() == nil {
				if err := w.mutex(ctx, key(0)); err == nil {
					handOvers.Add(1)
				} else if ctx.Err() == nil {
					log.Fatal(err)
				}
			}
		})
	}
	for settled := handOvers.Load() + warmupHandOvers; handOvers.Load() < settled; time.Sleep(10 * time.Millisecond) {
		if setup.Err() != nil {
			log.Fatal("the mutex is not handed over")
		}
	}
	time.Sleep(seconds(l.spec.Warmup))
	emit(map[string]string{"event": "begin"})
	before := handOvers.Load()
	time.Sleep(seconds(l.spec.Window))
	operations := handOvers.Load() - before
	emit(map[string]string{"event": "end"})
	cancel()
	group.Wait()
	emit(result{Event: "result", Operations: int(operations), Answered: int(handOvers.Load()), Seconds: l.spec.Window})
}

func (w *worker) expectKeys(found, expected int) error {
	if found != expected {
		return fmt.Errorf("%s: %d keys instead of %d", w.spec.Workload, found, expected)
	}
	return nil
}

// pastList lists keys that were all written at the specified revision.
func (w *worker) pastList(ctx context.Context, c *clientv3.Client) error {
	r, err := c.Get(ctx, versionedPrefix, clientv3.WithPrefix(), clientv3.WithRev(w.spec.Revision))
	if err != nil {
		return err
	}
	for _, kv := range r.Kvs {
		if kv.ModRevision != w.spec.Revision || !bytes.HasPrefix(kv.Value, kv.Key) {
			return fmt.Errorf("a list at revision %d has another version of %s", w.spec.Revision, kv.Key)
		}
	}
	return w.expectKeys(len(r.Kvs), w.spec.Keys)
}

// pastCount also covers the keys that were created after the specified revision.
func (w *worker) pastCount(ctx context.Context, c *clientv3.Client) error {
	r, err := c.Get(ctx, "key-", clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithRev(w.spec.Revision))
	if err != nil {
		return err
	}
	return w.expectKeys(int(r.Count), w.spec.Keys)
}

func (w *worker) putAndCount(ctx context.Context, c *clientv3.Client) error {
	count := clientv3.OpGet(key(0), clientv3.WithRange(key(w.spec.Keys)), clientv3.WithCountOnly())
	r, err := c.Txn(ctx).Then(clientv3.OpPut("counted", ""), count).Commit()
	if err != nil {
		return err
	}
	return w.expectKeys(int(r.Responses[1].GetResponseRange().Count), w.spec.Keys)
}

// selection lists the filled keys sorted or filtered, as the workload says.
func (w *worker) selection(ctx context.Context, c *clientv3.Client) error {
	options, expected := []clientv3.OpOption{clientv3.WithRange(key(w.spec.Keys))}, w.spec.Keys
	switch w.spec.Workload {
	case "sorted":
		options = append(options, clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend))
	case "sorted-limit":
		expected = oldestKeys
		options = append(options, clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend), clientv3.WithLimit(oldestKeys))
	case "filtered":
		expected /= filteredOneIn
		options = append(options, clientv3.WithMinModRev(w.spec.Revision))
	}
	r, err := c.Get(ctx, key(0), options...)
	if err != nil {
		return err
	}
	for i, kv := range r.Kvs {
		var inPlace bool
		switch before := r.Kvs[max(0, i-1)]; w.spec.Workload {
		case "sorted":
			inPlace = kv.ModRevision <= before.ModRevision
		case "sorted-limit":
			inPlace = kv.CreateRevision == w.spec.Revision
		case "filtered":
			inPlace = kv.ModRevision >= w.spec.Revision && bytes.Compare(before.Key, kv.Key) <= 0
		}
		if !inPlace || len(kv.Value) != w.spec.ValueBytes || !bytes.HasPrefix(kv.Value, kv.Key) {
			return fmt.Errorf("%s: %s is wrong at position %d", w.spec.Workload, kv.Key, i)
		}
	}
	return w.expectKeys(len(r.Kvs), expected)
}

// listJSON only counts the keys, because decoding them would take more CPU time than the members need.
func (w *worker) listJSON(ctx context.Context) error {
	request := map[string][]byte{"key": []byte(key(0)), "range_end": []byte(key(w.spec.Keys))}
	return w.post(ctx, w.spec.Endpoints[w.number%len(w.spec.Endpoints)], "kv/range", request, func(body io.Reader) error {
		w.body.Reset()
		if _, err := w.body.ReadFrom(body); err != nil {
			return err
		}
		return w.expectKeys(bytes.Count(w.body.Bytes(), []byte(`mod_revision"`)), w.spec.Keys)
	})
}
