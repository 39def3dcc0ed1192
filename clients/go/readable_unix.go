//go:build unix

package ticketing

import (
	"errors"
	"net"
	"syscall"
)

// isReadable reports whether a read would return data, the end of the stream or an error. It neither blocks nor
// consumes data.
func isReadable(conn net.Conn) bool {
	system, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := system.SyscallConn()
	if err != nil {
		return true
	}
	// Unlike Read, Control does not wait for the socket's reader. It skips the function if the socket is closed.
	_ = raw.Control(func(fd uintptr) {
		_, _, err = syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
	})
	return !errors.Is(err, syscall.EAGAIN)
}
