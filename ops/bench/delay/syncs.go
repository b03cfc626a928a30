package main

import (
	"log"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// See seccomp_unotify(2). Unlike a tracer, a filter costs the other system calls almost nothing.
const (
	setNoNewPrivileges = 38
	setModeFilter      = 1
	newListener        = 1 << 3
	waitKillable       = 1 << 5 // a signal does not restart the delay
	returnAllow        = 0x7fff0000
	returnNotify       = 0x7fc00000
	receiveCall        = 0xc0502100
	sendResponse       = 0xc0182101
	continueCall       = 1
)

var seccompNumbers = map[string]uintptr{"amd64": 317, "arm64": 277}

type notification struct {
	id uint64
	_  [72]byte
}

type response struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// runWithSlowSyncs passes SIGTERM on to the command, and returns its exit code.
func runWithSlowSyncs(delay time.Duration, later bool, words []string) int {
	var current atomic.Int64
	if later {
		begin := make(chan os.Signal, 1)
		signal.Notify(begin, syscall.SIGUSR1)
		go func() {
			<-begin
			current.Store(int64(delay))
		}()
	} else {
		current.Store(int64(delay))
	}
	runtime.LockOSThread() // the filter is this thread's, and the command inherits it
	go hold(installFilter(), &current)
	command := exec.Command(words[0], words[1:]...)
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	if err := command.Start(); err != nil {
		log.Fatal(err)
	}
	go func() { command.Process.Signal(<-signals) }()
	if err := command.Wait(); command.ProcessState == nil {
		log.Fatal(err)
	}
	return command.ProcessState.ExitCode()
}

// installFilter returns the descriptor that reports the syncs.
func installFilter() uintptr {
	seccomp, known := seccompNumbers[runtime.GOARCH]
	if !known {
		log.Fatalf("cannot delay syncs on %s", runtime.GOARCH)
	}
	const equals = syscall.BPF_JMP | syscall.BPF_JEQ | syscall.BPF_K
	filter := []syscall.SockFilter{
		{Code: syscall.BPF_LD | syscall.BPF_W | syscall.BPF_ABS}, // the call's number
		{Code: equals, K: syscall.SYS_FSYNC, Jt: 2},
		{Code: equals, K: syscall.SYS_FDATASYNC, Jt: 1},
		{Code: syscall.BPF_RET | syscall.BPF_K, K: returnAllow},
		{Code: syscall.BPF_RET | syscall.BPF_K, K: returnNotify},
	}
	program := syscall.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := syscall.RawSyscall6(syscall.SYS_PRCTL, setNoNewPrivileges, 1, 0, 0, 0, 0); errno != 0 {
		log.Fatalf("prctl: %v", errno)
	}
	listener, _, errno := syscall.RawSyscall(
		seccomp, setModeFilter, newListener|waitKillable, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		log.Fatalf("delaying syncs needs seccomp notifications (Linux 5.19 or newer): %v", errno)
	}
	return listener
}

// hold lets each sync continue after the delay. Concurrent syncs wait concurrently.
func hold(listener uintptr, delay *atomic.Int64) {
	for {
		var call notification
		if ioctl(listener, receiveCall, unsafe.Pointer(&call)) {
			time.AfterFunc(time.Duration(delay.Load()), func() {
				ioctl(listener, sendResponse, unsafe.Pointer(&response{id: call.id, flags: continueCall}))
			})
		}
	}
}

// ioctl returns false if the caller of the sync is gone.
func ioctl(listener, request uintptr, argument unsafe.Pointer) bool {
	for {
		switch _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, listener, request, uintptr(argument)); errno {
		case 0:
			return true
		case syscall.ENOENT:
			return false
		case syscall.EINTR:
		default:
			log.Fatalf("seccomp notification: %v", errno)
		}
	}
}
