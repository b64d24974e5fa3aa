package fault

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const reparentShard = keyspace + "/-80"

// pauseShard differs from reparentShard because an emergency reparent may leave the old primary
// fenced. That shard would have too few tablets for a second failover.
const pauseShard = keyspace + "/80-"

// primaryOf returns the alias of a shard's primary.
func (w *fixture) primaryOf(shard string) string {
	w.t.Helper()
	alias, _ := w.tabletsOf(shard)
	if alias == "" {
		w.t.Fatalf("%s has no primary", shard)
	}
	return alias
}

func (w *fixture) tabletsOf(shard string) (primary string, replicas []string) {
	w.t.Helper()
	for _, p := range w.Processes() {
		if p.Role != devcluster.RoleTablet || p.Keyspace+"/"+p.Shard != shard {
			continue
		}
		if p.TabletType == "primary" {
			primary = p.Tablet
		} else {
			replicas = append(replicas, p.Tablet)
		}
	}
	return primary, replicas
}

// plannedUnderLoad runs a planned reparent and then reverses it, under load. Statements may wait
// but must not fail.
func plannedUnderLoad(w *fixture) {
	first := w.primaryOf(reparentShard)
	l := w.startLoad(allowTxnErrors)
	began := time.Now()
	w.t.Log(strings.TrimSpace(w.Pelorus("reparent", "planned", reparentShard, "--verbose")))
	took := time.Since(began)
	second := w.primaryOf(reparentShard)
	if second == first {
		w.t.Errorf("%s is still primary", first)
	}
	l.waitProgress()
	w.waitReplicating(first, second)
	w.Pelorus("reparent", "planned", reparentShard, "--new-primary", first)
	if now := w.primaryOf(reparentShard); now != first {
		w.t.Errorf("primary is %s, want %s", now, first)
	}
	l.waitProgress()
	w.waitReplicating(second, first)
	w.t.Logf("reparent from %s to %s took %.2f s and was then reversed", first, second, took.Seconds())
	l.stop()
}

// waitReplicating waits until a tablet's server is read-only and has caught up with its primary.
func (w *fixture) waitReplicating(alias, primary string) {
	w.t.Helper()
	w.WaitFor(alias+" to replicate from "+primary, w.replicationCheck(alias, primary))
}

// replicationCheck returns the condition that waitReplicating polls.
func (w *fixture) replicationCheck(alias, primary string) func() error {
	replica, source := w.server(w.process("mysqld-"+alias)), w.server(w.process("mysqld-"+primary))
	return func() error {
		var readOnly bool
		var want, have int64
		if err := replica.QueryRow("SELECT @@GLOBAL.read_only").Scan(&readOnly); err != nil {
			return err
		}
		if !readOnly {
			return errors.New("it is writable")
		}
		// Count on the primary first. A working replica reaches that count even under load.
		if err := source.QueryRow("SELECT COUNT(*) FROM " + keyspace + ".entry").Scan(&want); err != nil {
			return err
		}
		if err := replica.QueryRow("SELECT COUNT(*) FROM " + keyspace + ".entry").Scan(&have); err != nil {
			return err
		}
		if have < want {
			return fmt.Errorf("it has %d of %d rows", have, want)
		}
		return nil
	}
}

// waitRejoinedOrFenced waits until a former primary replicates again, or is fenced and reports
// errant transactions. A server that cannot be rewound keeps its unacknowledged commits, and they
// must not be discarded silently. The result reports whether the server replicates.
func (w *fixture) waitRejoinedOrFenced(alias, primary string) (rejoined bool) {
	w.t.Helper()
	server, check := w.server(w.process("mysqld-"+alias)), w.replicationCheck(alias, primary)
	w.WaitFor(alias+" to replicate or stay fenced", func() error {
		err := check()
		if err == nil {
			rejoined = true
			return nil
		}
		status := w.Pelorus("tablet", "status", alias, "--json")
		if !strings.Contains(status, "has errant transactions") || !strings.Contains(status, "save them if needed") {
			return err
		}
		var readOnly, offline bool
		if err := server.QueryRow("SELECT @@GLOBAL.super_read_only, @@GLOBAL.offline_mode").Scan(&readOnly,
			&offline); err != nil {
			return err
		}
		if !readOnly || !offline {
			return fmt.Errorf("it has errant transactions but is not fenced: read-only %v, offline %v",
				readOnly, offline)
		}
		return nil
	})
	return rejoined
}

// replacePrimary requests an emergency reparent and returns the new primary. The orchestrator may
// already have started one.
func (w *fixture) replacePrimary(shard, old string) (next string) {
	w.t.Helper()
	out, err := w.Try("reparent", "emergency", shard, "--verbose")
	if err != nil && !strings.Contains(err.Error(), errcode.WorkflowConflict.String()) {
		w.t.Fatal(err)
	}
	w.t.Log(strings.TrimSpace(out))
	w.WaitFor("a new primary of "+shard, func() error {
		if next = w.primaryOf(shard); next == old {
			return fmt.Errorf("%s is still primary", old)
		}
		return nil
	})
	return next
}

// emergencyUnderLoad kills a primary's server and agent and promotes another tablet. The old
// primary then returns as a replica.
func emergencyUnderLoad(w *fixture) {
	old := w.primaryOf(reparentShard)
	l := w.startLoad(lenient)
	w.Kill("tablet-" + old)
	w.Kill("mysqld-" + old)
	died := time.Now()
	newPrimary := w.replacePrimary(reparentShard, old)
	took := time.Since(died)
	l.waitProgress()
	w.t.Logf("failover from %s to %s finished %.2f s after the kill", old, newPrimary, took.Seconds())
	w.Pelorus("local", "restart", "tablet-"+old, "--dir", w.Dir)
	w.WaitFor("the server of "+old, func() error {
		if w.Running()["mysqld-"+old] == 0 {
			return errors.New("it is not running")
		}
		return nil
	})
	joined := w.waitRejoinedOrFenced(old, newPrimary)
	l.waitProgress()
	l.stop()
	if joined {
		w.waitReplicating(old, newPrimary)
		return
	}
	w.t.Logf("%s died with unacknowledged transactions and stays fenced", old)
	w.WaitFor("status to report the errant transactions", func() error {
		if status := w.Pelorus("status"); !strings.Contains(status, "save them if needed") {
			return fmt.Errorf("status output:\n%s", status)
		}
		return nil
	})
}
