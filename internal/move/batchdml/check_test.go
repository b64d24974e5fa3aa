package batchdml

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func prepare(t *testing.T, sql string) (plan.Env, parse.Statement) {
	t.Helper()
	shard := catalogtest.Shard(catalogtest.MySQL, "d",
		"t (id bigint primary key, n, boss)", "child (id bigint primary key, t)", "log (id bigint primary key)",
		"other (id bigint primary key)", "keyless (n)", "renumbered (id bigint primary key, n)",
		"derived (a, n, id bigint as (`a` + 1) stored, primary key (id))", "counting (id bigint primary key)",
		"stamped (at datetime not null on update current_timestamp, n, primary key (at))",
		"local (at timestamp primary key)", "named (id bigint primary key, _rowid)",
		"late (id, at timestamp, primary key (id, at))")
	refers := func(column, rule string) []catalog.ForeignKey {
		return []catalog.ForeignKey{
			{Name: "k", Columns: []string{column}, ParentTable: "t", ParentColumns: []string{"id"}, OnDelete: rule},
		}
	}
	shard.Tables["child"].ForeignKeys = refers("t", "CASCADE")
	shard.Tables["child"].ForeignKeys[0].OnUpdate = "CASCADE"
	shard.Tables["t"].ForeignKeys = refers("boss", "SET NULL")
	for table, trigger := range map[string]catalog.Trigger{
		"t":          {Timing: "AFTER", Event: "UPDATE", Body: "INSERT INTO log VALUES (NEW.id)"},
		"renumbered": {Timing: "BEFORE", Event: "UPDATE", Body: "SET NEW.id = NEW.id + 9"},
		"child":      {Timing: "AFTER", Event: "UPDATE", Body: "UPDATE t SET n = 9"},
		"counting":   {Timing: "AFTER", Event: "DELETE", Body: "SET @n = @n + 1"},
	} {
		shard.Tables[table].Triggers = []catalog.Trigger{trigger}
	}
	cluster, problems := vschema.NewCluster(map[string]vschema.Input{"d": {}}, "", 0)
	tree, err := parse.Parse([]byte(sql), parse.Mode{})
	if err != nil || problems != nil {
		t.Fatal(sql, err, problems)
	}
	env := plan.Env{VSchema: cluster, Catalog: catalog.New(1, catalog.Merge("d", shard)), Database: "d"}
	return env, tree
}

func check(t *testing.T, sql string) (*Statement, error) {
	t.Helper()
	env, tree := prepare(t, sql)
	return Check(env, []byte(sql), tree, false, []string{"d"})
}

func TestCheck(t *testing.T) {
	for _, tt := range []struct{ sql, refusal string }{
		{"DELETE FROM t", ""},
		{"UPDATE t SET n = RAND() WHERE id IN (SELECT t FROM child)", ""},
		{"UPDATE t SET n = CAST(TRIM(BOTH 'a' FROM n) AS SIGNED) + EXTRACT(DAY FROM NOW())", ""},
		{"DELETE FROM t WHERE id IN (SELECT id FROM log)", ""},
		{"UPDATE derived SET n = 1", ""},
		{"DELETE FROM stamped", ""},
		{"DELETE FROM late", ""},
		{"SELECT 1", "neither"},
		{"DELETE FROM t LIMIT 5", "LIMIT"},
		{"DELETE t FROM t, other", "one table"},
		{"DELETE FROM keyless", "unique key"},
		{"DELETE FROM local", "time_zone"},
		{"UPDATE t x SET x.ID = 1", "key column"},
		{"UPDATE other SET _rowid = _rowid + 9", "no column _rowid"},
		{"UPDATE named SET _rowid = 9", ""},
		{"UPDATE renumbered SET n = 1", "key column"},
		{"UPDATE derived SET a = a + 9", "key column"},
		{"UPDATE stamped SET n = 1", "key column"},
		{"UPDATE child SET t = 1", "cascade back"},
		{"DELETE FROM counting", "variables"},
		{"DELETE FROM t WHERE n = @n", "variable"},
		{"DELETE FROM t WHERE n = @@server_id", "variable"},
		{"DELETE FROM t WHERE boss IS NULL", "foreign key k"},
		{"UPDATE t SET n = (SELECT m FROM (SELECT MAX(n) m FROM d.t) x)", "reads table t"},
		{"DELETE FROM t WHERE n < (SELECT COUNT(*) FROM other JOIN child)", "reads table child"},
		{"UPDATE t SET n = (SELECT COUNT(*) FROM log)", "reads table log"},
		{"UPDATE t SET n = RAND(1)", "seed"},
		{"UPDATE t SET n = (SELECT id FROM other ORDER BY RAND() LIMIT 1)", "subquery"},
		{"UPDATE t SET n = LAST_INSERT_ID()", "session"},
		{"UPDATE t SET n = USER()", "session"},
		{"UPDATE t SET n = unknown(n)", "stored"},
	} {
		_, err := check(t, tt.sql)
		reason := errcode.Arg(err, errcode.NotBatchable, "reason")
		if (err == nil) != (tt.refusal == "") || !strings.Contains(reason, tt.refusal) {
			t.Errorf("%s: got %v, want %q", tt.sql, err, tt.refusal)
		}
		env, tree := prepare(t, tt.sql)
		schema := constraint.Schema{Catalog: env.Catalog}
		env.Catalog = schema.WithInertTriggers("d", "t", "renumbered", "child", "counting").Catalog
		if _, inert := Check(env, []byte(tt.sql), tree, false, []string{"d"}); fmt.Sprint(inert) != fmt.Sprint(err) {
			t.Errorf("%s: got %v if gateways fire the triggers, want %v", tt.sql, inert, err)
		}
	}
}

// Servers take _rowid for an integer primary key, unless a column has that name.
func TestGuardKnowsRowID(t *testing.T) {
	for _, tt := range []struct {
		table, sql string
		changesKey bool
	}{
		{"t", "UPDATE t SET _rowid = 9", true},
		{"t", "UPDATE t x SET n = 1, x.`_ROWID` = 9", true},
		{"t", "INSERT INTO t (id) VALUES (1) ON DUPLICATE KEY UPDATE _rowid = 9", true},
		{"t", "UPDATE t SET n = _rowid WHERE _rowid = 9", false},
		{"named", "UPDATE named SET _rowid = 9", false},
	} {
		env, tree := prepare(t, tt.sql)
		guard, sql := NewGuard(env, "d", tt.table), []byte(tt.sql)
		asStatement, asCode := guard.MayChange(tt.table, sql, tree), guard.assigns(parse.Lexemes(sql, env.Mode))
		if asStatement != tt.changesKey || asCode != tt.changesKey {
			t.Errorf("%s: got %v, and %v in stored code; want %v", tt.sql, asStatement, asCode, tt.changesKey)
		}
	}
}

func TestSQL(t *testing.T) {
	s, err := check(t, "UPDATE t x SET n = NOW(3) WHERE(n OR CURRENT_DATE) AND id < 50 AND id > n")
	if err != nil {
		t.Fatal(err)
	}
	r := move.Range{After: move.Key{"1"}}
	fixed, _ := s.WithClock("2020-01-02 03:04:05.678,2020-01-02")
	for got, want := range map[string]string{
		s.WriteSQL(r):     "WHERE (`x`.`id` > 1) AND ((n OR CURRENT_DATE) AND id < 50 AND id > n)",
		s.NthKeySQL(r, 5): "WHERE (id < 50) AND (`x`.`id` > 1) ORDER BY `x`.`id` LIMIT 1 OFFSET 4",
		string(fixed):     "n = TIMESTAMP'2020-01-02 03:04:05.678'  WHERE(n OR DATE'2020-01-02' )",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q lacks %q", got, want)
		}
	}
}

func TestPositionsCompareAsBytes(t *testing.T) {
	rng := testenv.Rand(t)
	for range 1000 {
		n := rng.Uint64() >> (1 + rng.IntN(63))
		earlier := Encode(&batchv1.Position{Batches: &n, AffectedRows: new(rng.Uint64())}, nil)
		later := Encode(&batchv1.Position{Batches: new(n + 1)}, nil)
		if Decode(earlier).GetBatches() != n || bytes.Compare(earlier, later) >= 0 {
			t.Fatalf("%d: %x, then %x", n, earlier, later)
		}
	}
}

func TestForgedPositionsAreNoticed(t *testing.T) {
	key := []byte("of this statement")
	position := &batchv1.Position{Batches: new(uint64(3)), After: [][]byte{[]byte("300")}}
	genuine := Encode(position, key)
	if !IsAuthentic(genuine, key) || !IsAuthentic(nil, key) {
		t.Error("a genuine position was refused")
	}
	if IsAuthentic(Encode(position, []byte("of another")), key) {
		t.Error("the position of another statement was accepted")
	}
	for i := range genuine {
		forged := slices.Clone(genuine)
		forged[i]++
		if IsAuthentic(forged, key) || IsAuthentic(genuine[:i+1], key) != (i+1 == len(genuine)) {
			t.Errorf("a position that was changed or cut at byte %d was accepted", i)
		}
	}
}
