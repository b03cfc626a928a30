package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"path/filepath"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	quietWatches  = 60
	shortPageKeys = 20
)

// tlsConfig is nil unless the specification names a directory with ca.pem, client.pem and client.key.
func (l *load) tlsConfig() *tls.Config {
	if l.spec.TLS == "" {
		return nil
	}
	in := func(name string) string { return filepath.Join(l.spec.TLS, name) }
	pair, err := tls.LoadX509KeyPair(in("client.pem"), in("client.key"))
	if err != nil {
		log.Fatal(err)
	}
	ca, err := os.ReadFile(in("ca.pem"))
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
}

// observe makes each connection of the callers watch all keys with their previous values, and some quiet prefixes.
func (l *load) observe() []*watcher {
	var watchers []*watcher
	for _, c := range l.clients {
		for i := range quietWatches {
			l.watchOn(c, fmt.Sprintf("key-quiet/%d/", i))
		}
		watchers = append(watchers, l.watchOn(c, "key-", clientv3.WithPrevKV()))
	}
	return watchers
}

// update reads a key, and replaces it if it has not changed since. The workers share no keys, so it has not.
func (w *worker) update(ctx context.Context, c *clientv3.Client, i int) error {
	i = i%(w.spec.Keys/w.spec.Clients)*w.spec.Clients + w.number
	k := key(i)
	read, err := c.Get(ctx, k)
	if err != nil {
		return err
	}
	if len(read.Kvs) != 1 || !bytes.HasPrefix(read.Kvs[0].Value, []byte(k)) {
		return fmt.Errorf("get of %s gave something else", k)
	}
	v := w.value(k)
	unchanged := clientv3.Compare(clientv3.ModRevision(k), "=", read.Kvs[0].ModRevision)
	r, err := c.Txn(ctx).If(unchanged).Then(clientv3.OpPut(k, string(v))).Else(clientv3.OpGet(k)).Commit()
	if err != nil {
		return err
	}
	if !r.Succeeded {
		return fmt.Errorf("txn on %s took the wrong branch", k)
	}
	w.wrote(r.Header.Revision)
	w.remember(i, r.Header.Revision, v)
	return nil
}

// page reads the first keys from a random one on.
func (w *worker) page(ctx context.Context, c *clientv3.Client, i int) error {
	i %= w.spec.Keys - shortPageKeys
	r, err := c.Get(ctx, key(i), clientv3.WithRange(key(w.spec.Keys)), clientv3.WithLimit(shortPageKeys))
	if err != nil {
		return err
	}
	if len(r.Kvs) != shortPageKeys || r.Count != int64(w.spec.Keys-i) {
		return fmt.Errorf("the page at %s has %d of %d keys", key(i), len(r.Kvs), r.Count)
	}
	for n, kv := range r.Kvs {
		if len(kv.Value) != w.spec.ValueBytes || !bytes.HasPrefix(kv.Value, []byte(key(i+n))) {
			return fmt.Errorf("a page has something else in place of %s", key(i+n))
		}
	}
	return nil
}
