package schematrack

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// expectTrigger checks what gateways do about a write: "fire", "skip" the trigger, or "refuse".
func (m *model) expectTrigger(what, want string) {
	m.t.Helper()
	m.runReads()
	m.k.merge()
	got := "skip"
	switch t := m.k.merged.Table("t"); {
	case t.Drift != nil && t.Drift.Writes:
		got = "refuse"
	case t.HasGatewayTriggers():
		got = "fire"
	}
	if got != want {
		m.t.Errorf("%s: gateways %s, but should %s", what, got, want)
	}
}

func TestNewGatewayDoubtsOneShard(t *testing.T) {
	m := newModel(t, 3)
	clear(m.k.watch.versions)
	m.alter("", "1", "2")
	m.alter("a"+withTrigger, "0")
	m.expectTrigger("one of three shards", "refuse")
	m.alter("a"+withTrigger, "1")
	m.wait(pollInterval)
	m.expectTrigger("two of three shards", "fire")
}

func TestOneShardCannotHideTrigger(t *testing.T) {
	// start returns a database in which all shards have a schema, and shard 0 answers for all.
	start := func(schema, outcome string) *model {
		m := newModel(t, 3)
		m.liar = "0"
		m.alter(schema)
		m.announce(schema)
		m.expectTrigger("at first", outcome)
		return m
	}
	m := start("a"+withTrigger, "fire")
	m.alter("b" + withTrigger)
	m.alter("b", m.liar)
	m.notify("", true)
	m.expectTrigger("after ALTER TABLE", "refuse")

	m = start("a", "skip")
	m.alter("a"+withTrigger, "1", "2")
	created := bus.SchemaChange{Verb: "CREATE", Object: "TRIGGER", Names: []string{"t", "audit"}, Succeeded: true}
	m.k.note(created, m.k.newTicket(), m.now)
	m.expectTrigger("after CREATE TRIGGER", "refuse")

	m = start("a"+withTrigger, "fire")
	m.alter("", "1", "2")
	m.alter("a", m.liar)
	m.notify("", false)
	m.expectTrigger("while the others cannot be read", "refuse")
}
