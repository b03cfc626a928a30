// The transactions of real programs. "mutex" and "stm" use clientv3's concurrency package. "kubernetes" and "patroni"
// send requests of the same form as those programs, one in each call. None needs a filled keyspace.

package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"runtime"
	"strconv"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	objectBytesMin, objectBytesMax = 2_000, 10_000
	memberBytes                    = 256 // what a member of Patroni publishes about itself
	accounts                       = "account/"
)

// owned is a key that only one worker writes, so that the outcome of every compare is known.
type owned struct {
	key, value string
	revision   int64 // of its last put
	step       int   // the next request of the worker's cycle
}

// holders has the names of the locks that a worker holds.
var holders sync.Map

func (w *worker) openSession() *concurrency.Session {
	session, err := concurrency.NewSession(w.clients[w.number%len(w.clients)])
	if err != nil {
		log.Fatal(err)
	}
	w.session = session
	return session
}

// mutex takes and releases a lock, and checks that no other worker holds it meanwhile.
func (w *worker) mutex(ctx context.Context, name string) error {
	m := concurrency.NewMutex(w.session, "lock/"+name)
	if err := m.Lock(ctx); err != nil {
		return err
	}
	_, shared := holders.LoadOrStore(name, w.number)
	runtime.Gosched() // a second holder gets the chance to be seen
	holders.Delete(name)
	if err := m.Unlock(ctx); err != nil {
		return err
	}
	if shared {
		return fmt.Errorf("the lock %s had two holders", name)
	}
	return nil
}

// transfer moves an amount between two accounts. An account begins at 0, so the sum of all is always 0.
func (w *worker) transfer(ctx context.Context, c *clientv3.Client, from int) error {
	to := (from + 1 + w.random.Intn(w.spec.Keys-1)) % w.spec.Keys
	amount := 1 + w.random.Intn(1000)
	_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		if err := credit(stm, accounts+key(from), -amount); err != nil {
			return err
		}
		return credit(stm, accounts+key(to), amount)
	}, concurrency.WithAbortContext(ctx))
	return err
}

func credit(stm concurrency.STM, account string, amount int) error {
	balance, err := strconv.Atoi(cmp.Or(stm.Get(account), "0"))
	stm.Put(account, strconv.Itoa(balance+amount))
	return err
}

func (l *load) checkBalances() {
	r, err := l.clients[0].Get(untimed(), accounts, clientv3.WithPrefix())
	if err != nil {
		l.failed(err)
		return
	}
	sum := 0
	for _, kv := range r.Kvs {
		balance, err := strconv.Atoi(string(kv.Value))
		if err != nil {
			l.failed(err)
		}
		sum += balance
	}
	if sum != 0 || len(r.Kvs) == 0 {
		l.failed(fmt.Errorf("the sum of %d accounts is %d", len(r.Kvs), sum))
	}
}

// kubernetes sends the next request in the life of an object: its creation, three updates, an update from a stale
// cache, and its deletion.
func (w *worker) kubernetes(ctx context.Context, c *clientv3.Client) error {
	o := &w.owned
	object := func() string { return w.randomText(objectBytesMin + w.random.Intn(objectBytesMax-objectBytesMin+1)) }
	switch o.step++; o.step {
	case 1:
		o.key = fmt.Sprintf("/registry/pods/ns-%02d/pod-%016x", w.number, w.noise.Uint64())
		return o.put(c.Txn(ctx).If(o.modified(0)), object(), clientv3.NoLease)
	case 2, 3, 4:
		return o.put(c.Txn(ctx).If(o.modified(o.revision)), object(), clientv3.NoLease, clientv3.OpGet(o.key))
	case 5:
		return o.conflict(c.Txn(ctx).If(o.modified(o.revision - 1)).Then(clientv3.OpPut(o.key, object())))
	default:
		return o.remove(c.Txn(ctx).If(o.modified(o.revision)), clientv3.OpGet(o.key))
	}
}

// patroni sends the next request in the term of a leader: it takes the leader key, a rival fails to, it publishes its
// member key, writes the leader key again on condition of its value and of its revision, and resigns.
func (w *worker) patroni(ctx context.Context, c *clientv3.Client) error {
	o, lease := &w.owned, w.session.Lease()
	scope := fmt.Sprintf("/service/cluster-%x/", lease)
	o.key = scope + "leader"
	vacant := clientv3.Compare(clientv3.CreateRevision(o.key), "=", 0)
	switch o.step++; o.step {
	case 1:
		return o.put(c.Txn(ctx).If(vacant), "node-1", lease)
	case 2:
		return o.conflict(c.Txn(ctx).If(vacant).Then(clientv3.OpPut(o.key, "node-2", clientv3.WithLease(lease))))
	case 3:
		r, err := c.Put(ctx, scope+"members/node-1", w.randomText(memberBytes), clientv3.WithLease(lease))
		if err == nil && r.Header.Revision <= o.revision {
			return fmt.Errorf("a put in %s made no new revision", scope)
		}
		return err
	case 4:
		return o.put(c.Txn(ctx).If(clientv3.Compare(clientv3.Value(o.key), "=", o.value)), o.value, lease)
	case 5:
		return o.put(c.Txn(ctx).If(o.modified(o.revision)), o.value, lease)
	default:
		return o.remove(c.Txn(ctx).If(o.modified(o.revision)))
	}
}

func (w *worker) randomText(size int) string {
	v := make([]byte, size)
	w.noise.Read(v)
	return string(v)
}

func (o *owned) modified(revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(o.key), "=", revision)
}

// put writes the key in a transaction whose compare must succeed.
func (o *owned) put(compared clientv3.Txn, value string, lease clientv3.LeaseID, otherwise ...clientv3.Op) error {
	r, err := compared.Then(clientv3.OpPut(o.key, value, clientv3.WithLease(lease))).Else(otherwise...).Commit()
	if err != nil {
		return err
	}
	if !r.Succeeded || r.Header.Revision <= o.revision {
		return fmt.Errorf("step %d did not write %s", o.step, o.key)
	}
	o.value, o.revision = value, r.Header.Revision
	return nil
}

// conflict reads the key in a transaction whose compare must fail.
func (o *owned) conflict(attempt clientv3.Txn) error {
	r, err := attempt.Else(clientv3.OpGet(o.key)).Commit()
	if err != nil {
		return err
	}
	if r.Succeeded || len(r.Responses) != 1 {
		return fmt.Errorf("step %d on %s took the wrong branch", o.step, o.key)
	}
	kvs := r.Responses[0].GetResponseRange().GetKvs()
	if len(kvs) != 1 || kvs[0].ModRevision != o.revision || string(kvs[0].Value) != o.value {
		return fmt.Errorf("step %d did not read the last write to %s", o.step, o.key)
	}
	return nil
}

// remove deletes the key in a transaction whose compare must succeed, and ends the cycle.
func (o *owned) remove(compared clientv3.Txn, otherwise ...clientv3.Op) error {
	o.step = 0
	r, err := compared.Then(clientv3.OpDelete(o.key)).Else(otherwise...).Commit()
	if err != nil {
		return err
	}
	if !r.Succeeded || len(r.Responses) != 1 || r.Responses[0].GetResponseDeleteRange().GetDeleted() != 1 {
		return fmt.Errorf("%s was not deleted", o.key)
	}
	return nil
}
