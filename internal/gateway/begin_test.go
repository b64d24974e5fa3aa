package gateway

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// killedBegin checks that KILL QUERY never keeps START TRANSACTION from beginning a transaction. A
// write that the gateway sends in the same round trip would commit by itself.
func (b *fixture) killedBegin(t *testing.T) {
	const wantedHits, maxRounds = 50, 5000
	victim, killer := connect(t, b.servers[0].Addr, ""), connect(t, b.servers[0].Addr, "")
	ctx, stop := context.WithCancel(t.Context())
	var killing sync.WaitGroup
	defer killing.Wait()
	defer stop()
	killing.Go(func() {
		kill := fmt.Sprint("KILL QUERY ", victim.ConnectionID())
		for ctx.Err() == nil {
			_, _ = killer.Exec(ctx, kill) // it fails when the test ends
		}
	})
	// The padding lets a KILL arrive while the server is parsing. The query shows that some do.
	padding := "/*" + strings.Repeat(" ", 256<<10) + "*/"
	hits := 0
	for round := 0; hits < wantedHits; round++ {
		if round == maxRounds {
			t.Fatalf("only %d queries were interrupted", hits)
		}
		if _, err := victim.Exec(ctx, "SELECT 1 UNION SELECT "+padding+" 2"); errno.Is(err, errno.Interrupted) {
			hits++
		}
		victim.PrependOptional("ROLLBACK")
		victim.PrependOptional("START " + padding + " TRANSACTION")
		if err := victim.Ping(ctx); err != nil || victim.Status()&wire.StatusInTrans == 0 {
			t.Fatalf("no transaction is open in round %d: %v", round, err)
		}
	}
}
