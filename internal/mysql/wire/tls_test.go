package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// tlsSockets returns both ends of a TLS session over TCP.
func tlsSockets(t *testing.T) (client, server *Conn) {
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	web := httptest.NewTLSServer(nil) // for its certificate
	web.Close()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	defer ln.Close()
	a, err := net.Dial("tcp", ln.Addr().String())
	check(err)
	b, err := ln.Accept()
	check(err)
	t.Cleanup(func() { a.Close(); b.Close() })
	done := make(chan error, 1)
	go func() {
		plain := NewConn(b, 0)
		_, err := plain.Fill() // the start of the handshake can arrive with the SSLRequest
		if err == nil {
			server, err = plain.startTLS(web.TLS)
		}
		done <- err
	}()
	client, err = NewConn(a, 0).StartTLS(t.Context(), &tls.Config{InsecureSkipVerify: true})
	check(err)
	check(<-done)
	return client, server
}

func TestIdleTLSConnectionNoticesClose(t *testing.T) {
	c, server := tlsSockets(t)
	if err := c.CheckIdle(); err != nil {
		t.Fatal(err)
	}
	server.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if retry.Poll(ctx, time.Millisecond, func() (bool, error) { return c.CheckIdle() != nil, nil }) != nil {
		t.Error("the connection still looks healthy")
	}
}

func TestTLSWriteTimesOut(t *testing.T) {
	_, server := tlsSockets(t)
	server.writeTimeout = 10 * time.Millisecond
	var err error
	for data := make([]byte, 1<<20); err == nil; {
		err = server.WriteRaw(data)
	}
	if !errors.Is(err, ErrWriteTimeout) {
		t.Error(err)
	}
}
