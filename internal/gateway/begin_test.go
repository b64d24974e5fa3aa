package gateway

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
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

// restrictedBegin is like killedBegin for the settings under which a server refuses statements.
func (b *fixture) restrictedBegin(t *testing.T) {
	admin := connect(t, b.servers[0].Addr, "")
	mustExec(t, admin, "SET GLOBAL read_only = 1")
	defer mustExec(t, admin, "SET GLOBAL read_only = 0")
	settings := []string{"GLOBAL super_read_only = 1", "max_execution_time = 1"}
	if b.flavor == servers.MariaDB {
		settings = []string{"max_statement_time = 0.000001", "max_session_mem_used = 8192"}
	}
	for _, setting := range append(settings, "SESSION TRANSACTION READ ONLY") {
		c := connect(t, b.servers[0].Addr, "")
		// A limit can already fail the statement that sets it.
		if _, err := c.Exec(t.Context(), "SET "+setting); errno.Is(err, errno.UnknownVariable) {
			t.Fatal(err)
		}
		for round := range 2000 {
			c.PrependOptional("ROLLBACK")
			c.PrependOptional("START TRANSACTION")
			if err := c.Ping(t.Context()); err != nil || c.Status()&wire.StatusInTrans == 0 {
				t.Errorf("with %s, no transaction is open in round %d: %v", setting, round, err)
				break
			}
		}
	}
}

// refusedSavepoint checks that a write cannot commit if the savepoint in its round trip has failed.
func (b *fixture) refusedSavepoint(t *testing.T) {
	if b.flavor != servers.MariaDB {
		t.Skip("only MariaDB refuses a savepoint, after a transaction has used an Aria table")
	}
	c := b.dial(t, "fk")
	expectAll(t, c, "CREATE TABLE aria (id int PRIMARY KEY) ENGINE = Aria TRANSACTIONAL = 1 SHARD BY (id)",
		"INSERT INTO aria VALUES (1)", "BEGIN", "SELECT id FROM aria WHERE id = 1",
		"1213 INSERT INTO p VALUES (3), (7)", "COMMIT", "SELECT COUNT(*) FROM p WHERE id IN (3, 7) => 0")
}
