// The driver for etcd's Go client. __init__.py has the protocol.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var ctx = context.Background()

type client struct {
	*clientv3.Client
	name string
}

func (c client) report(words ...any) {
	fmt.Println(c.name, strings.Join(strings.Fields(fmt.Sprintln(words...)), " "))
}

func (c client) call(kind, id string) {
	op := clientv3.OpGet("key")
	if kind == "put" {
		op = clientv3.OpPut("key", "v")
	}
	if _, err := c.Do(ctx, op); err != nil {
		c.report("failed", id, err)
	} else {
		c.report("done", id)
	}
}

func (c client) watch(key, label string) {
	var err error
	for response := range c.Watch(ctx, key, clientv3.WithCreatedNotify()) {
		if err = response.Err(); err == nil && response.Created {
			c.report(label, "created")
		}
		for _, event := range response.Events {
			c.report(label, "event", string(event.Kv.Value))
		}
	}
	c.report(label, "ended", err)
}

func (c client) lease(ttl int64) {
	lease, err := c.Grant(ctx, ttl)
	if err != nil {
		c.report("refused", err)
		return
	}
	renewals := must(c.KeepAlive(ctx, lease.ID))
	c.report("granted", int64(lease.ID))
	for range renewals {
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	clients := map[string]client{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		switch name, command := words[0], words[1]; command {
		case "open":
			config := clientv3.Config{Endpoints: strings.Split(words[2], ","), Logger: zap.NewNop()}
			clients[name] = client{must(clientv3.New(config)), name}
		case "watch":
			go clients[name].watch("clock", "")
		case "quiet":
			go clients[name].watch("quiet", "quiet")
		case "lease":
			go clients[name].lease(must(strconv.ParseInt(words[2], 10, 64)))
		default:
			go clients[name].call(command, words[2])
		}
	}
}
