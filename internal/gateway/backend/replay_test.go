package backend

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery/discoverytest"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// TestCoordinatorFirst checks that the one shard that is unsafe for replay becomes the coordinator,
// and that an atomic commit is rejected if there are two.
func TestCoordinatorFirst(t *testing.T) {
	for _, c := range []struct {
		name  string
		parts string // name=reason
		first string
		code  errcode.Code
	}{
		{"none", "a b c", "a", 0},
		{"the first", "a=LIMIT b", "a", 0},
		{"another", "a b c=UUID()", "c", 0},
		{"two", "a b=LIMIT c=RAND()", "", errcode.NotReplayable},
	} {
		t.Run(c.name, func(t *testing.T) {
			var parts []*ShardSession
			for p := range strings.FieldsSeq(c.parts) {
				name, reason, _ := strings.Cut(p, "=")
				parts = append(parts, &ShardSession{
					shard: discoverytest.Keyspace("k", &discovery.Shard{Name: name}).Shards[0], unsafeReason: reason,
				})
			}
			n := len(parts)
			err := coordinatorFirst(parts)
			if e, ok := errcode.Of(err); ok != (c.code != 0) || ok && e.Code() != c.code {
				t.Fatalf("error %v, want code %d", err, c.code)
			}
			seen := map[string]bool{}
			for _, p := range parts {
				seen[p.shard.Name] = true
			}
			if len(seen) != n || err == nil && parts[0].shard.Name != c.first {
				t.Errorf("first %s of %v, want %s", parts[0].shard.Name, seen, c.first)
			}
			if err != nil && !strings.Contains(err.Error(), "k/b (LIMIT) and k/c (RAND())") {
				t.Errorf("error does not name the shards and reasons: %v", err)
			}
		})
	}
}

// DDL commits implicitly, so it is not recorded for replay. DDL on a temporary table does not
// commit and is unsafe for replay.
func TestDDLIsNotReplayed(t *testing.T) {
	for _, c := range []struct {
		name   string
		uses   props.Uses
		wrote  bool
		reason string
	}{
		{"table", 0, false, ""},
		{"temporary table", props.UsesTempTable, true, "ddl statement"},
	} {
		b := &Backend{cfg: &Config{MaxRedoBytes: 1 << 20}, Tx: Txn{Mode: txn.Atomic}}
		p := &ShardSession{Conn: &pool.Conn{}, begun: true}
		b.RecordWrite(p, WriteRecord{
			Plan: &plan.Plan{Class: plan.DDL, Properties: props.Properties{Uses: c.uses}},
			SQL:  []byte("ALTER TABLE t DISABLE KEYS"),
		})
		if p.wrote != c.wrote || p.unsafeReason != c.reason || p.redo.Size() > 0 != c.wrote {
			t.Errorf("%s: wrote %v, %d bytes of redo, unsafe reason %q", c.name, p.wrote, p.redo.Size(), p.unsafeReason)
		}
	}
}

// A write to a nontransactional table survives the crash that causes a replay.
func TestNontransactionalWriteIsNotReplayed(t *testing.T) {
	sql := []byte("INSERT INTO m VALUES ('" + strings.Repeat("x", 1000) + "')")
	for _, isOnly := range []bool{true, false} {
		b := &Backend{cfg: &Config{MaxRedoBytes: 1 << 20}, Tx: Txn{Mode: txn.Atomic, Autocommit: true}}
		p := &ShardSession{Conn: &pool.Conn{}, begun: true}
		properties := props.Properties{Nontransactional: props.Nontransactional{Table: "m", Only: isOnly}}
		b.RecordWrite(p, WriteRecord{Plan: &plan.Plan{Class: plan.Write, Properties: properties}, SQL: sql})
		isRecorded, isUnsafe := p.redo.Size() >= int64(len(sql)), p.unsafeReason != ""
		if !p.wrote || isRecorded == isOnly || isUnsafe == isOnly {
			t.Errorf("only such tables %t: writer %t, recorded %t, unsafe %t", isOnly, p.wrote, isRecorded, isUnsafe)
		}
	}
}

// A shard is a writer unless the response proves that the statement changed nothing.
func TestUnchangedShardIsNoWriter(t *testing.T) {
	const noMatch, oneMatch = "Rows matched: 0  Changed: 0  Warnings: 0", "Rows matched: 1  Changed: 0  Warnings: 0"
	for _, c := range []struct {
		name     string
		evidence props.Evidence
		empty    bool
		info     string
		wrote    bool
	}{
		{"no row affected", props.NoRowAffected, true, oneMatch, false},
		{"a row affected or returned", props.NoRowAffected, false, "", true},
		{"a trigger, and no row matched", props.NoRowMatched, true, noMatch, false},
		{"a trigger, and a row matched", props.NoRowMatched, true, oneMatch, true},
		{"a trigger, and no info string", props.NoRowMatched, true, "", true},
		{"a stored function", props.NoEvidence, true, noMatch, true},
	} {
		b := &Backend{cfg: &Config{MaxRedoBytes: 1 << 20}, Tx: Txn{Mode: txn.Atomic, explicit: true}}
		p := &ShardSession{Conn: &pool.Conn{}, begun: true}
		properties := props.Properties{UnchangedIf: c.evidence}
		b.RecordWrite(p, WriteRecord{
			Plan: &plan.Plan{Class: plan.Write, Properties: properties}, SQL: []byte("UPDATE t, u SET v = 1"),
			OK: wire.OK{Info: c.info}, Empty: c.empty,
		})
		recorded := []bool{p.wrote, p.redo.Size() > 0, p.unsafeReason != "", b.Tx.firstWriter == p, !p.rowLocks}
		if slices.Contains(recorded, !c.wrote) {
			t.Errorf("%s: writer, redo, unsafe, first writer, without read locks: %v; want all %t",
				c.name, recorded, c.wrote)
		}
	}
}

func TestTypedLiteral(t *testing.T) {
	for _, c := range []struct {
		column wire.Column
		value  string
		want   string
	}{
		{wire.Column{Type: wire.TypeDouble}, "0.25", "0.25e0"},
		{wire.Column{Type: wire.TypeDouble}, "2.5e-7", "2.5e-7"},
		{wire.Column{Type: wire.TypeLongLong}, "17", "17"},
		{wire.Column{Type: wire.TypeDatetime, Charset: 63}, "2030-01-02 03:04:05.678901",
			"TIMESTAMP'2030-01-02 03:04:05.678901'"},
		{wire.Column{Type: wire.TypeVarString, Charset: 63}, "\x00a", "x'0061'"},
		{wire.Column{Type: wire.TypeVarString, Charset: 45}, "6ccd780c", "'6ccd780c'"},
	} {
		if got := typedLiteral(c.column, []byte(c.value)); got != c.want {
			t.Errorf("%q of type %d: %s, want %s", c.value, c.column.Type, got, c.want)
		}
	}
}

// If the logs cannot be moved to files, the transaction keeps them and refuses further writes.
func TestFullRedoLogRefusesWrites(t *testing.T) {
	b, _, _ := newTwoShardBackend(t, newFake(t))
	b.Tx.explicit = true
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing"))
	write := &plan.Plan{Class: plan.Write}
	for _, p := range b.Tx.shardSessions {
		if err := b.AdmitReplay(t.Context(), p, write, false); err != nil {
			t.Fatal(err)
		}
		b.RecordWrite(p, WriteRecord{Plan: write, SQL: make([]byte, b.cfg.MaxRedoBytes*2/3)})
	}
	last := b.Tx.shardSessions[1]
	if err := b.AdmitReplay(t.Context(), last, write, false); !errcode.Has(err, errcode.RedoTooLarge) {
		t.Errorf("a further write: %v, want PLR1211", err)
	}
	if err := b.AdmitReplay(t.Context(), last, &plan.Plan{Class: plan.Read}, false); err != nil {
		t.Errorf("a read: %v", err)
	}
	if last.redo.Size() == 0 {
		t.Error("the log was dropped, so the transaction cannot commit")
	}
}
