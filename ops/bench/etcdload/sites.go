// The workloads of the section `sites` that time only a part of what they do.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	isHeld     atomic.Bool
	unlockedAt atomic.Pointer[time.Time]
)

// pause keeps the callers from falling into step with each other and with the members' rounds.
func (w *worker) pause() {
	if w.spec.Pause > 0 {
		time.Sleep(seconds(2 * w.spec.Pause * w.random.Float64()))
	}
}

// putUntilEvent times a put at the first endpoint until its event at the second, which may precede the put's response.
func (w *worker) putUntilEvent(ctx context.Context) error {
	k := key(w.number)
	if w.changes == nil {
		w.changes = w.clients[1].Watch(context.Background(), k, clientv3.WithCreatedNotify())
		if created := <-w.changes; !created.Created {
			return fmt.Errorf("no watch of %s: %v", k, created.Err())
		}
	}
	response := make(chan error, 1)
	started := time.Now()
	go func() { response <- w.put(ctx, w.clients[0], w.number, k) }()
	select {
	case change := <-w.changes:
		w.timed = time.Since(started)
		if err := errors.Join(<-response, change.Err()); err != nil {
			return err
		}
		if len(change.Events) != 1 || change.Events[0].Kv.ModRevision != w.last {
			return fmt.Errorf("the put of revision %d caused the events %v", w.last, change.Events)
		}
		return nil
	case <-ctx.Done():
		return errors.Join(<-response, ctx.Err())
	}
}

// handOver times a mutex from its previous holder's call of Unlock until this worker has it.
func (w *worker) handOver(ctx context.Context) error {
	m := concurrency.NewMutex(w.session, "lock/handover")
	if err := m.Lock(ctx); err != nil {
		return err
	}
	if isHeld.Swap(true) {
		return errors.New("the mutex has two holders")
	}
	if previous := unlockedAt.Load(); previous != nil {
		w.timed = time.Since(*previous)
	}
	w.pause()
	now := time.Now()
	unlockedAt.Store(&now)
	isHeld.Store(false)
	return m.Unlock(ctx)
}
