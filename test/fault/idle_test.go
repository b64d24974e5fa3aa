package fault

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	idleClients = 5000
	// maxIdleMemory limits the gateway memory that all idle clients use together.
	maxIdleMemory = 150 * mib
	// maxIdleServerConns limits the connections to one server that remain after the burst. It
	// corresponds to the number of concurrent statements.
	maxIdleServerConns = 64
	// loginConcurrency is how many clients log in at the same time.
	loginConcurrency = 32
)

// manyIdleClients connects thousands of clients that each run one statement and then stay idle.
func manyIdleClients(w *fixture) {
	g := w.startGateway("--pool-idle", "3s")
	before := rss(w.t, g.pid)
	clients := make([]*rawClient, idleClients)
	errs := make([]error, loginConcurrency)
	began := time.Now()
	var wg sync.WaitGroup
	for o := range loginConcurrency {
		wg.Go(func() {
			for i := o; i < idleClients && errs[o] == nil; i += loginConcurrency {
				if clients[i], errs[o] = loginRaw(g.Gateway); errs[o] == nil {
					errs[o] = clients[i].query(fmt.Sprintf("SELECT v FROM entry WHERE id = %d", i))
				}
			}
		})
	}
	wg.Wait()
	w.t.Cleanup(func() {
		for _, c := range clients {
			if c != nil {
				c.Close()
			}
		}
	})
	for _, err := range errs {
		if err != nil {
			w.t.Fatal(err)
		}
	}
	took := time.Since(began)
	grown := rss(w.t, g.pid) - before
	w.t.Logf("%d idle clients, each after one statement, logged in within %.1f s: the gateway has %d MiB, %d more "+
		"than before (%.1f KiB each)",
		idleClients, took.Seconds(), rss(w.t, g.pid)/mib, grown/mib, float64(grown)/1024/idleClients)
	if grown > maxIdleMemory {
		w.t.Errorf("%d idle clients cost %d MiB, want at most %d", idleClients, grown/mib, maxIdleMemory/mib)
	}
	for _, p := range w.primaries() {
		db := w.server(p)
		n, err := appConnections(context.Background(), db)
		if err != nil {
			w.t.Fatal(err)
		}
		w.t.Logf("%s: %d connections of gateways", p.Name, n)
		if n > maxIdleServerConns {
			w.t.Errorf("%s: %d connections of gateways, want at most %d", p.Name, n, maxIdleServerConns)
		}
	}
	w.t.Logf("after a while the pools hold %s", g.waitPoolsEmpty())
	// The idle connections must still work.
	for _, i := range []int{0, idleClients / 2, idleClients - 1} {
		if err := clients[i].SetDeadline(time.Now().Add(responseTimeout)); err != nil {
			w.t.Fatal(err)
		}
		if err := clients[i].query("SELECT v FROM entry WHERE id = 1"); err != nil {
			w.t.Errorf("client %d after being idle: %v", i, err)
		}
	}
}

// waitPoolsEmpty waits until the gateway's pools have closed their idle connections.
func (g *gateway) waitPoolsEmpty() (text string) {
	g.t.Helper()
	g.WaitFor("the pools to close idle connections", func() error {
		n, err := g.metric(`pelorus_gateway_pool_connections`, `state="open"`)
		text = fmt.Sprintf("%d connections", n)
		if err == nil && n > 0 {
			err = fmt.Errorf("%d connections are open", n)
		}
		return err
	})
	return text
}
