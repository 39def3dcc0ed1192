package ticketing

import (
	"syscall"
	"time"
	"unsafe"
)

func newClock() func() time.Duration { return bootTime }

// bootTime reads CLOCK_BOOTTIME. Unlike Go's monotonic clock, it advances while the host is suspended.
func bootTime() time.Duration {
	const boottime = 7
	var t syscall.Timespec
	_, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, boottime, uintptr(unsafe.Pointer(&t)), 0)
	if errno != 0 {
		panic("ticketing: cannot read CLOCK_BOOTTIME: " + errno.Error())
	}
	return time.Duration(t.Nano())
}
