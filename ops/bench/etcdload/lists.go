package main

import (
	"bytes"
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const pageKeys = 500

// list reads all keys: in one response if limit is 0, else as Kubernetes does, page by page at one revision.
func (w *worker) list(ctx context.Context, c *clientv3.Client, limit int64) error {
	from, read, revision := key(0), 0, int64(0)
	for {
		r, err := c.Get(ctx, from, clientv3.WithRange(key(w.spec.Keys)), clientv3.WithLimit(limit), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		for _, kv := range r.Kvs {
			if string(kv.Key) != key(read) || len(kv.Value) != w.spec.ValueBytes || !bytes.HasPrefix(kv.Value, kv.Key) {
				return fmt.Errorf("a list has something else in place of %s", key(read))
			}
			read++
		}
		if !r.More || len(r.Kvs) == 0 {
			break
		}
		from = key(read-1) + "\x00"
		if revision == 0 {
			revision = r.Header.Revision
		}
	}
	if read != w.spec.Keys {
		return fmt.Errorf("a list has %d of %d keys", read, w.spec.Keys)
	}
	return nil
}
