package main

import (
	"bytes"
	"log"
	"net"
	"strings"
	"time"
)

const (
	readBytes    = 64 << 10
	piecesQueued = 4096 // in one direction; beyond this the sender waits
)

type piece struct {
	due  time.Time
	data []byte
}

// relay serves each "LISTEN=TO" until the process is killed.
func relay(delay time.Duration, routes []string) {
	for _, route := range routes {
		from, to, _ := strings.Cut(route, "=")
		listener, err := net.Listen("tcp", from)
		if err != nil {
			log.Fatal(err)
		}
		go func() {
			for {
				near, err := listener.Accept()
				if err != nil {
					log.Fatal(err)
				}
				far, err := net.Dial("tcp", to)
				if err != nil { // the member has not started yet, and its peer will try again
					near.Close()
					continue
				}
				go forward(near, far, delay)
				go forward(far, near, delay)
			}
		}()
	}
	select {}
}

// forward keeps reading while earlier bytes wait, so the delay does not limit the bandwidth.
func forward(from, to net.Conn, delay time.Duration) {
	queue := make(chan piece, piecesQueued)
	defer close(queue)
	go func() {
		defer to.Close()
		for next := range queue {
			time.Sleep(time.Until(next.due))
			if _, err := to.Write(next.data); err != nil {
				from.Close()
			}
		}
	}()
	buffer := make([]byte, readBytes)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		queue <- piece{time.Now().Add(delay), bytes.Clone(buffer[:n])}
	}
}
