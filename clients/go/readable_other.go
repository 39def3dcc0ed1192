//go:build !unix

package ticketing

import "net"

// isReadable leaves the check to the socket's reader, because the standard library cannot peek here without
// blocking.
func isReadable(net.Conn) bool { return false }
