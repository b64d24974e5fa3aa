// Package wire implements both sides of the MySQL client/server protocol for MySQL 8.0 to 9.x and
// MariaDB 10.6 and later. It provides packet framing, the handshake and its authentication plugins,
// and codecs for every packet that Pelorus uses. Its Scanner finds the end of a response in raw
// bytes, so that results can be forwarded without decoding.
//
// Memory use grows with the bytes that a peer actually sends, not with the length declared in a
// packet header. The package does not dial, retry or pool connections; see package client for
// dialing. Only ServerHandshake sets a deadline by default.
//
// The formats follow the "Client/Server Protocol" documentation of MySQL and MariaDB. Where the
// servers differ from the documentation, the code matches the servers. The tests run against both
// flavors.
package wire
