package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const catchUpMax = 60 * time.Second

// moment is when the put of a revision was answered, or when a watcher received its event.
type moment struct {
	revision int64
	at       time.Time
}

// watcher watches all keys over its own connection.
type watcher struct {
	*load
	last     atomic.Int64
	events   int // inside the window
	arrivals []moment
}

// watch starts the watchers and returns when all are created.
func (l *load) watch() []*watcher {
	watchers := make([]*watcher, l.spec.Watchers)
	for i := range watchers {
		watchers[i] = l.watchOn(l.connect(l.spec.Endpoints[i%len(l.spec.Endpoints)]), "key-")
	}
	return watchers
}

func (l *load) watchOn(client *clientv3.Client, prefix string, options ...clientv3.OpOption) *watcher {
	w := &watcher{load: l}
	responses := client.Watch(context.Background(), prefix, append(options, clientv3.WithCreatedNotify(), clientv3.WithPrefix())...)
	created := <-responses
	if !created.Created {
		l.failed(fmt.Errorf("the watch of %s was not created: %v", prefix, created.Err()))
	}
	w.last.Store(created.Header.Revision)
	go w.listen(responses)
	return w
}

func (l *load) connect(endpoint string) *clientv3.Client {
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{endpoint}, DialTimeout: 10 * time.Second, Logger: zap.NewNop(),
		Username: l.spec.User, Password: l.spec.User, TLS: l.tlsConfig(),
	})
	if err != nil {
		panic(err)
	}
	return c
}

// listen receives events and checks that none is missing: every put makes one revision, so a watcher of all keys gets each.
func (w *watcher) listen(responses clientv3.WatchChan) {
	for r := range responses {
		now := time.Now()
		if err := r.Err(); err != nil {
			w.failed(err)
			return
		}
		last := w.last.Load()
		for _, event := range r.Events {
			revision := event.Kv.ModRevision
			if revision != last+1 {
				w.failed(fmt.Errorf("a watcher received revision %d after %d", revision, last))
			}
			last = revision
			if w.spec.Rate > 0 {
				w.arrivals = append(w.arrivals, moment{revision, now})
			}
		}
		if !now.Before(w.begin) && now.Before(w.end) {
			w.events += len(r.Events)
		}
		w.last.Store(last)
	}
}

// complete waits until every watcher has received the newest revision.
func (l *load) complete(watchers []*watcher, want int64) {
	deadline := time.Now().Add(catchUpMax)
	for i, w := range watchers {
		for w.last.Load() < want && time.Now().Before(deadline) {
			time.Sleep(5 * time.Millisecond)
		}
		if last := w.last.Load(); last < want {
			l.failed(fmt.Errorf("watcher %d has received events up to revision %d, not %d", i, last, want))
		}
	}
}

// delays returns the times from the reply to a put to its event, for puts answered inside the window. An event that came first
// counts as 0.
func delays(watchers []*watcher, replies map[int64]time.Time) []time.Duration {
	var all []time.Duration
	for _, w := range watchers {
		for _, h := range w.arrivals {
			if replied, ok := replies[h.revision]; ok {
				all = append(all, max(0, h.at.Sub(replied)))
			}
		}
	}
	return all
}
