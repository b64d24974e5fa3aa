package fault

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// TestClockJumps moves the wall clock of one host at a time during cross-shard transfers. The jumps
// are simulated inside the processes; harness/site/clock.go says how, and what that leaves out.
func TestClockJumps(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runBankScenarios(t, site.Options{ClockJumps: true}, []bankScenario{
		// This comes first, because an agent remembers the jumps of the other scenarios.
		{"expiry", bankFixture.jumpPastExpiry},
		{"each host", bankFixture.jumpEachHost},
		{"failover", bankFixture.jumpDuringFailover},
	})
}

const day = 24 * time.Hour

// jumpTablet sets the clock of a tablet's host, and waits until its server shows the new time.
func (b bankFixture) jumpTablet(alias string, offset time.Duration) {
	b.t.Helper()
	b.SetClock(alias, offset)
	db := b.Server(alias)
	b.WaitFor("the new time on "+alias, func() error {
		earliest := time.Now().Add(offset).Unix()
		var now int64
		if err := db.QueryRow("SELECT UNIX_TIMESTAMP()").Scan(&now); err != nil {
			return err
		}
		if latest := time.Now().Add(offset).Unix(); now < earliest || now > latest {
			return fmt.Errorf("the server's time is %d, want %d to %d", now, earliest, latest)
		}
		return nil
	})
}

// jumpEachHost expects transfers to go on, and no primary to change.
func (b bankFixture) jumpEachHost() {
	// A certificate is valid from an hour before it was issued, so no clock goes back that far.
	// The return to the true time is a backward jump by a day.
	offsets := []time.Duration{5 * time.Second, -5 * time.Second, time.Hour, -50 * time.Minute, day, 0}
	primaries := b.primaries()
	tablets := []string{primaries[0], b.replicas()[0]}
	for _, host := range append(tablets, site.Gateway(0), "control-1", site.Topo) {
		for _, offset := range offsets {
			if slices.Contains(tablets, host) {
				b.jumpTablet(host, offset)
			} else {
				b.SetClock(host, offset)
			}
			b.waitTransfers()
		}
	}
	b.audit()
	if now := b.primaries(); !slices.Equal(now, primaries) {
		b.t.Errorf("the jumps changed the primaries from %v to %v", primaries, now)
	}
}

// jumpDuringFailover isolates a primary and moves the clocks so that, by the time of day, its lease
// lasts for another day and the control node's wait for it is over at once.
func (b bankFixture) jumpDuringFailover() {
	old := b.Primary(b.shard())
	b.jumpTablet(old, day)
	b.waitTransfers()
	lapses := b.logged(old, "lease_lapsed")
	b.Lan.Between([]*lan.Host{b.Host(old)}, b.Lan.Others(), lan.Link{Down: true})
	b.jumpTablet(old, 0)
	b.SetClock("control-1", day)
	b.waitReplaced(old)
	// read_only cannot show the fence, because it waits for the commits that lack an ACK.
	b.WaitFor("the lease of "+old+" to lapse", func() error {
		if b.logged(old, "lease_lapsed") == lapses {
			return errors.New("its agent still counts on the lease")
		}
		return nil
	})
	b.waitTransfers()
	b.Lan.ResetLinks()
	b.SetClock("control-1", 0)
	b.audit()
}

// jumpPastExpiry moves a primary's clock beyond the expiry of everything that it keeps for a time.
func (b bankFixture) jumpPastExpiry() {
	primaries := b.primaries()
	coordinator, participant := primaries[0], primaries[1]
	shards := []string{site.Keyspace + "/" + b.Shards()[0], site.Keyspace + "/" + b.Shards()[1]}
	for _, statement := range []string{
		"CREATE TABLE dropped (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO dropped VALUES (1), (2), (3), (4), (5)",
		"DROP TABLE dropped",
	} {
		if _, err := b.db.Exec(statement); err != nil {
			b.t.Fatalf("%s: %v", statement, err)
		}
	}
	resume := sync.OnceFunc(b.transfers.Pause())
	defer resume()
	// The abort is what keeps a stalled gateway from committing what its participant has undone.
	b.exec(coordinator, redo.InsertDecision("unreplayed", redo.Commit, shards),
		redo.InsertDecision("aborted", redo.Abort, shards))
	// No agent can read this record, so the participant keeps needing the decision.
	b.exec(participant, fmt.Sprintf("INSERT INTO _pelorus.redo (txn_id, seq, term, participant, coordinator, "+
		"statement) VALUES ('unreplayed', 0, 1, '%s', '%s', '')", shards[1], shards[0]))
	saving, err := b.Server(coordinator).Conn(b.t.Context())
	if err == nil {
		defer saving.Close()
		_, err = saving.ExecContext(b.t.Context(), "INSERT INTO _pelorus.redo (txn_id, seq, term, participant, "+
			"statement, conn_id) VALUES ('saving', 1, 1, '', '', CONNECTION_ID())")
	}
	if err != nil {
		b.t.Fatal(err)
	}

	b.jumpTablet(coordinator, 2*day)
	// These have no participant. The second disappears only after one whole collection.
	for _, id := range []string{"first", "second"} {
		b.exec(coordinator, "INSERT INTO _pelorus.decision (txn_id, state, participants, created_at) VALUES "+
			"('"+id+"', 'commit', '"+shards[0]+"', NOW() - INTERVAL 1 HOUR)")
		b.waitCount(coordinator, "SELECT COUNT(*) FROM _pelorus.decision WHERE txn_id = '"+id+"'", 0)
	}
	for what, rows := range map[string]string{
		"a commit decision that a participant needs": "decision WHERE txn_id = 'unreplayed'",
		"an abort decision":                          "decision WHERE txn_id = 'aborted'",
		"a part of a record that is being saved":     "redo WHERE txn_id = 'saving'",
	} {
		var n int
		if err := b.Server(coordinator).QueryRow("SELECT COUNT(*) FROM _pelorus." + rows).Scan(&n); err != nil {
			b.t.Fatal(err)
		}
		if n != 1 {
			b.t.Errorf("the jump has deleted %s", what)
		}
	}
	if b.logged(coordinator, "trash_released") > 0 {
		b.t.Error("the jump has emptied the trash")
	}
	if list := b.Pelorus("undo", "trash", "list", site.Keyspace); !strings.Contains(list, "dropped") {
		b.t.Errorf("the trash lacks the table:\n%s", list)
	}

	b.exec(participant, redo.DeleteRecord("unreplayed"))
	b.exec(coordinator, redo.DeletePart("saving", 1))
	b.jumpTablet(coordinator, 0)
	resume()
	b.audit()
}
