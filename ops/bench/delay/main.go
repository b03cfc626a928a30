// delay simulates a slow disk or a distant member, in the same way for any program. It needs no privileges, and neither
// netem nor the device mapper.
//
//	delay syncs 100ms COMMAND...      runs the command, and holds up each fsync and fdatasync of its processes
//	delay later-syncs 1s COMMAND...   the same, but only after this process has received SIGUSR1
//	delay relay 25ms LISTEN=TO...     relays TCP connections, and holds up the bytes in each direction
package main

import (
	"log"
	"os"
	"time"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("delay: ")
	if len(os.Args) < 4 {
		log.Fatal("usage: delay [later-]syncs DURATION COMMAND... | delay relay DURATION LISTEN=TO...")
	}
	delay, err := time.ParseDuration(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	switch os.Args[1] {
	case "syncs", "later-syncs":
		os.Exit(runWithSlowSyncs(delay, os.Args[1] == "later-syncs", os.Args[3:]))
	case "relay":
		relay(delay, os.Args[3:])
	default:
		log.Fatalf("unknown mode %q", os.Args[1])
	}
}
