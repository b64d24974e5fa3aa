// Package client is the MySQL client that Pelorus uses for server management, gateway backend
// connections, copying and verification. It supports the authentication plugins of MySQL 8.0 to 9.x
// and MariaDB 10.6 and later. It streams results row by row and exposes its wire.Conn to callers
// that forward packets directly.
//
// The package does not pool, retry or reconnect, and it returns values as the server's text. A
// connection that fails in the middle of a command is Broken and can only be closed. Canceling a
// context closes the connection, because the protocol has no other way to interrupt a response.
package client
