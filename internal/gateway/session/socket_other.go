//go:build !linux

package session

import "net"

// peerClosed returns false, because only Linux reports a close without a read.
func peerClosed(net.Conn) bool { return false }

// cork does nothing, because TCP_CORK is specific to Linux.
func cork(net.Conn, bool) {}
