package fault

import (
	"context"
	"fmt"
	"math"
	"net"
	"sync"
	"time"
)

const (
	// nonReaders is the number of clients that never read. They are enough to occupy the gateway's
	// whole pool for a server. Each absorbs about 10 MB before its buffers are full.
	nonReaders        = 60
	nonReaderPoolSize = 50
	probeQueries      = 8 // statements sent by the well-behaved client
)

// exhaustPool occupies all server connections with clients that request large results and never
// read them. Other clients must still be served. The write timeout is set too high to have any
// effect.
func exhaustPool(w *fixture) {
	g := w.startGateway("--write-timeout", "1h", "--pool-wait", responseTimeout.String(),
		"--pool-size", fmt.Sprint(nonReaderPoolSize))
	db := g.DB(keyspace)
	rows := "INSERT IGNORE INTO account (id, v) VALUES (1000001, 0)"
	for i := range 60 { // the result must exceed the 4 MiB of socket buffers
		rows += fmt.Sprintf(", (%d, 0)", 1_000_002+i)
	}
	if _, err := db.Exec(rows); err != nil {
		w.t.Fatal(err)
	}
	size := logSize(w.t, g.process())
	began := time.Now()
	conns := make([]*rawClient, nonReaders)
	defer func() {
		for _, c := range conns {
			if c != nil {
				c.Close()
			}
		}
	}()
	queries := []string{ // fast path, scatter, merge sort
		"SELECT REPEAT('x', 6000000)",
		"SELECT a.id, REPEAT('x', 200000) FROM account a",
		"SELECT a.id, REPEAT('x', 200000) FROM account a ORDER BY a.id",
	}
	if _, err := forEachClient(nonReaders, func(i int) (err error) {
		if conns[i], err = loginRaw(g.Gateway); err != nil {
			return err
		}
		if err = conns[i].Conn.(*net.TCPConn).SetReadBuffer(4096); err != nil {
			return err
		}
		return conns[i].command(comQuery, queries[i%len(queries)])
	}); err != nil {
		w.t.Fatal(err)
	}
	var wg sync.WaitGroup
	for i := range probeQueries {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), responseTimeout)
			defer cancel()
			from := time.Now()
			var n int
			if err := db.QueryRowContext(ctx, "SELECT COUNT(*) FROM entry WHERE id = ?", i).Scan(&n); err != nil {
				w.t.Errorf("well-behaved client failed after %.1f s: %v", time.Since(from).Seconds(), err)
			}
		})
	}
	wg.Wait()
	var disconnected int
	w.WaitFor("the gateway to disconnect and log stalled clients", func() (err error) {
		disconnected, err = g.metric("pelorus_gateway_clients_disconnected_total", `for="connection"`)
		lines := attackLines(logSince(w.t, g.process(), size), 0, math.MaxInt)
		if err == nil && (disconnected == 0 || len(lines) < disconnected) {
			err = fmt.Errorf("%d log lines about %d disconnected clients", len(lines), disconnected)
		}
		return err
	})
	w.t.Logf("%d of %d clients disconnected in %.1f s", disconnected, nonReaders, time.Since(began).Seconds())
}
