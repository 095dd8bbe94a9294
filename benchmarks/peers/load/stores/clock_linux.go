package stores

import (
	"syscall"
	"time"
	"unsafe"
)

// processorTime returns what a process has used with all its threads. /proc would round it to 10 ms.
func processorTime(process int) (time.Duration, error) {
	clock := ^process<<3 | 2 // as clock_getcpuclockid(3) computes it
	var used syscall.Timespec
	if _, _, errno := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(&used)), 0); errno != 0 {
		return 0, errno
	}
	return time.Duration(used.Nano()), nil
}
