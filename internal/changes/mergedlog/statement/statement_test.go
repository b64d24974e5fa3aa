package statement

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The shards of the keyspace shop. left is the home of its first database.
const left, right = "-80", "80-"

// script drives a Tracker, which it restores from its checkpoint before every step.
type script struct {
	t       testing.TB
	tracker *Tracker
	state   State
	now     time.Time
	thread  uint32
}

func newScript(t testing.TB) *script {
	keyspace := new(mergedlog.Keyspace)
	keyspace.Update(&topo.KeyspaceView{Databases: map[string]*topo.Database{
		"shop": {
			Name: "shop", Keyspace: "shop", DBName: "shop", Record: &topov1.Database{Home: vschema.DefaultHome()},
			VSchema: `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
				"tables": {"t": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`,
		},
		"tenant": {Name: "tenant", Keyspace: "shop", DBName: "old_tenant", Record: new(topov1.Database)},
	}})
	user := func(account string) (grant.Name, error) {
		return map[string]grant.Name{"plr_u_ann_x": {User: "ann", Host: "10.%"}}[account], nil
	}
	return &script{
		t: t, tracker: new(Tracker), now: time.Unix(1e9, 0),
		state: State{Keyspace: keyspace, User: user, Shards: []string{left, right}},
	}
}

func (s *script) restart() {
	s.t.Helper()
	var err error
	if s.tracker, err = NewTracker(s.tracker.Encode()); err != nil {
		s.t.Fatal(err)
	}
}

// want compares the texts. A statement that stops replicas is written as STOP.
func (s *script) want(got []Output, want []string) {
	s.t.Helper()
	var texts []string
	for _, out := range got {
		text := string(out.GetText())
		if strings.HasPrefix(text, "SIGNAL") {
			text = "STOP"
		}
		texts = append(texts, text)
	}
	if !slices.Equal(texts, want) {
		s.t.Fatalf("the log gets %q, want %q", texts, want)
	}
}

// noteSeparator divides the text of a statement in these tests from its note.
const noteSeparator = "\x00note "

func withNote(text string, note ddlnote.Note) string {
	return text + noteSeparator + string(note.JSON())
}

func (s *script) passIn(shard, database, text string, variables []byte) []Output {
	s.t.Helper()
	s.restart()
	text, note, _ := strings.Cut(text, noteSeparator)
	out, err := s.tracker.Pass(s.state, Input{
		Shard: shard, Received: s.now,
		Statement: &changev1.Statement{
			Database: &database, Text: []byte(text), StatusVariables: variables, Note: []byte(note),
			Thread: new(s.thread),
		},
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return out
}

func (s *script) pass(shard, text string, want ...string) {
	s.t.Helper()
	s.want(s.passIn(shard, "shop", text, nil), want)
}

func (s *script) marked(shard string, scope ddlnote.Scope, text string, want ...string) {
	s.t.Helper()
	s.pass(shard, noted(text, scope, ""), want...)
}

func noted(text string, scope ddlnote.Scope, id string) string {
	return withNote(text, ddlnote.Note{Scope: scope, ID: id})
}

func (s *script) wantHeld(shard, table string, want bool) {
	s.t.Helper()
	s.restart()
	if got := s.tracker.Holds(shard, []Table{{"shop", table}}); got != want {
		s.t.Fatalf("the rows of %s on %s are held: %t, want %t", table, shard, got, want)
	}
}

func (s *script) rows(shard, table string, want ...string) {
	s.t.Helper()
	s.restart()
	s.want(s.tracker.Before(func() State { return s.state }, shard, 0, []Table{{"shop", table}}), want)
}

// idle lets time pass in which no shard logs anything.
func (s *script) idle(d time.Duration, want ...string) {
	s.t.Helper()
	s.now = s.now.Add(d)
	state := s.state
	state.CompleteUntil = map[string]time.Time{left: s.now, right: s.now}
	s.restart()
	s.want(s.tracker.Due(state), want)
}

func (s *script) wantEmpty() {
	s.t.Helper()
	if n := len(s.tracker.entries); n > 0 || s.tracker.Pending() {
		s.t.Fatalf("%d statements are left", n)
	}
}

func TestTracker(t *testing.T) {
	const alter, index, truncate = "ALTER TABLE t ADD a INT FIRST", "CREATE INDEX i ON t (a)", "TRUNCATE t"
	const drop, create = "DROP TABLE `t`", "CREATE TABLE t (id INT)"
	shared := func(text, id string) string { return noted(text, ddlnote.Shared, id) }
	for name, test := range map[string]func(*script){
		"the last shard completes a statement": func(s *script) {
			s.pass(right, shared(alter, "1"))
			s.wantHeld(right, "t", true)
			s.wantHeld(right, "other", false)
			s.wantHeld(left, "t", false)
			s.rows(left, "t")
			s.idle(time.Minute)
			s.pass(left, shared(alter, "1"), alter)
			s.wantHeld(right, "t", false)
			s.pass(left, shared(alter, "1")) // a repeated step
			s.wantEmpty()
		},
		"stored code repeats a sealed statement": func(s *script) {
			sealed := withNote(create, ddlnote.Note{Scope: ddlnote.Alone, ID: "1", Client: new(ddlnote.Client)})
			s.pass(left, sealed, create)
			s.marked(left, ddlnote.Alone, drop, drop)
			s.pass(left, sealed, create)
			s.wantEmpty()
			s.thread++ // the journal repeats a step
			s.pass(left, sealed)
		},
		"stored code uses reserved names": func(s *script) {
			for text, want := range map[string][]string{
				"CREATE TABLE _plr_x LIKE t":                           nil,
				"RENAME TABLE _plr_x TO _rows_of_x":                    nil,
				"DROP TABLE `t`,`_plr_x`":                              {"DROP TABLE IF EXISTS `t`,`_plr_x`"},
				"CREATE TABLE t LIKE _plr_x":                           {"STOP"},
				"ALTER TABLE t RENAME TO _plr_x":                       {"STOP"},
				"ALTER TABLE _plr_x RENAME TO t":                       {"STOP"},
				"ALTER TABLE t EXCHANGE PARTITION p WITH TABLE _plr_x": {"STOP"},
			} {
				out := s.passIn(left, "old_tenant", text, nil)
				s.want(out, want)
				// A replica that filters by database stops only for its own.
				if len(out) > 0 && out[0].GetDatabase() != "tenant" {
					s.t.Errorf("%s: the log has it in database %s", text, out[0].GetDatabase())
				}
			}
		},
		"stored code truncates one shard": func(s *script) {
			s.pass(right, truncate)
			s.idle(time.Minute, "STOP", truncate)
		},
		"stored code truncates all shards": func(s *script) {
			s.pass(right, truncate)
			s.pass(left, truncate, truncate)
			s.rows(left, "t")
			s.idle(time.Second)
			s.wantEmpty()
		},
		"an index does not wait": func(s *script) {
			s.pass(right, shared(index, "1"), index)
			s.wantHeld(right, "t", false)
			s.rows(left, "t")
			s.idle(3 * time.Hour)
			s.pass(left, shared(index, "1"))
			s.wantEmpty()
		},
		"a unique index waits": func(s *script) {
			s.pass(right, shared("ALTER TABLE t ADD UNIQUE (a)", "1"))
		},
		"only the home has rows": func(s *script) {
			s.pass(left, noted(alter, ddlnote.Home, "1"), alter)
			s.pass(right, noted(alter, ddlnote.Copy, "1"))
			s.pass(right, noted(index, ddlnote.Copy, "2"))
			s.pass(left, noted(index, ddlnote.Home, "2"), index)
			s.wantEmpty()
		},
		"a shard is far ahead": func(s *script) {
			for i := range 2 {
				s.marked(right, ddlnote.Shared, drop)
				s.pass(right, shared(create, fmt.Sprint(i)))
			}
			for i := range 2 {
				s.marked(left, ddlnote.Shared, drop+" /* generated by server */", drop, create)
				s.wantHeld(left, "t", false)
				s.pass(left, shared(create, fmt.Sprint(i)))
			}
			s.wantEmpty()
		},
		"a view follows its table": func(s *script) {
			const view = "CREATE VIEW v AS SELECT a FROM t"
			s.pass(right, shared(alter, "1"))
			s.marked(right, ddlnote.Shared, view)
			s.pass(left, shared(alter, "1"), alter, view)
			s.marked(left, ddlnote.Shared, view)
			s.wantEmpty()
		},
		"concurrent statements in opposite orders": func(s *script) {
			const other = "ALTER TABLE u DROP b"
			s.pass(left, shared(alter, "1"))
			s.pass(right, shared(other, "2"))
			s.pass(left, shared(other, "2"), other)
			s.pass(right, shared(alter, "1"), alter)
			s.wantEmpty()
		},
		"a statement of the home precedes one that another shard has passed": func(s *script) {
			s.pass(right, shared(alter, "1"))
			s.pass(left, "ALTER TABLE t DROP b", "ALTER TABLE t DROP b")
			s.pass(left, shared(alter, "1"), alter)
			s.wantEmpty()
		},
		"a repeated statement without a note": func(s *script) {
			s.pass(left, truncate)
			s.pass(left, truncate)
			s.pass(right, truncate, truncate)
			s.pass(right, truncate, truncate)
			s.pass(left, "TRUNCATE unsharded", "TRUNCATE unsharded")
			s.pass(left, "TRUNCATE unsharded", "TRUNCATE unsharded")
			s.rows(left, "t")
			s.idle(time.Second)
			s.wantEmpty()
		},
		"a step is repeated after it has failed on one shard": func(s *script) {
			for _, text := range []string{"DROP TABLE IF EXISTS t", truncate} {
				s.pass(right, text)
				s.pass(right, text)
				s.pass(left, text, text)
				s.idle(2 * unknownWait)
				s.pass(right, text)
				s.idle(2 * unknownWait)
				if text != truncate {
					s.pass(left, create, create)
					s.pass(right, create)
				}
				s.rows(left, "t")
			}
			s.idle(time.Second)
			s.wantEmpty()
		},
		"a statement that follows rows is no repetition": func(s *script) {
			s.pass(right, truncate)
			s.pass(left, truncate, truncate)
			s.rows(left, "t")
			s.pass(right, truncate)
			s.idle(2*unknownWait, "STOP", truncate)
		},
		"one shard runs a statement alone": func(s *script) {
			s.pass(left, alter)
			s.idle(unknownWait / 2)
			s.idle(unknownWait, alter)
			s.rows(left, "t")
			s.rows(right, "t", "STOP")
			s.rows(right, "t")
			s.pass(right, "ALTER  TABLE t /* by hand */ ADD a INT FIRST")
			s.wantEmpty()
		},
		"a shard that is down is awaited": func(s *script) {
			s.pass(left, alter)
			s.want(s.tracker.Due(s.state), nil)
		},
		"an operator completes a statement": func(s *script) {
			s.pass(left, shared(alter, "1"))
			s.idle(3 * maxAge)
			s.rows(right, "t")
			s.pass(right, alter, alter)
			s.wantEmpty()
		},
		"new rows do not wait for ever": func(s *script) {
			s.pass(left, shared("ALTER TABLE unrelated DROP a", "0"))
			s.pass(left, shared(alter, "1"))
			s.wantHeld(left, "t", true)
			s.state.CompleteUntil = map[string]time.Time{right: s.now.Add(2 * maxWait)}
			s.want(s.tracker.Due(s.state), []string{alter})
			s.rows(right, "t", "STOP")
		},
		"a workflow is resumed after days": func(s *script) {
			const alter = "ALTER TABLE t ADD z INT"
			s.pass(left, shared(alter, "1"))
			s.idle(3*maxAge, alter)
			s.marked(left, ddlnote.Alone, "DROP TABLE u", "DROP TABLE u")
			s.pass(right, shared(alter, "1"))
			s.rows(right, "t")
			s.wantEmpty()
		},
		"a deadlock with a cross-shard transaction": func(s *script) {
			const appends = "ALTER TABLE u ADD z INT"
			s.pass(left, shared("ALTER TABLE innocent DROP a", "0"))
			for table, text := range map[string]string{"t": alter, "u": appends} {
				s.pass(left, shared(text, table))
				s.wantHeld(left, table, true)
				state := s.state
				state.Blocked = []string{left}
				s.want(s.tracker.Due(state), nil)
				state.Blocked = []string{left, right}
				s.want(s.tracker.Due(state), []string{text})
			}
			s.rows(right, "u")
			s.rows(right, "t", "STOP")
		},
		"a split while a statement is pending": func(s *script) {
			s.pass(left, shared(alter, "1"))
			s.state.Shards = []string{"-40", "40-80", right}
			s.wantHeld("40-80", "t", true)
			s.pass(right, shared(alter, "1"), alter)
			s.wantEmpty()
		},
		"a statement after a split that the merge has yet to reach": func(s *script) {
			s.pass(right, shared(alter, "1"))
			s.state.Shards = []string{"-40", "40-80", right}
			s.pass("-40", shared(alter, "1"))
			s.pass("40-80", shared(alter, "1"), alter)
			s.wantEmpty()
		},
		"a database returns on another shard": func(s *script) {
			const table = "CREATE TABLE gone.t (id INT)"
			for _, home := range s.state.Shards {
				s.pass(home, table, table)
				s.pass(home, withNote("DROP DATABASE gone", ddlnote.Note{
					Scope: ddlnote.Alone, ID: home, Subject: &ddlnote.Subject{Database: "gone"},
					SQL: [][]byte{[]byte("DROP DATABASE `gone`")},
				}), "DROP DATABASE `gone`")
			}
			s.wantEmpty()
		},
		"an event moves with its database": func(s *script) {
			const disable = "ALTER EVENT e DISABLE"
			s.pass(left, disable, disable)
			s.tracker.Relocate("shop")
			s.pass(right, disable, disable)
		},
		"a shard cannot get too far ahead": func(s *script) {
			for i := range maxEntries {
				in := Input{Shard: left, Statement: &changev1.Statement{
					Database: new("shop"), Text: fmt.Appendf(nil, "CREATE TABLE t%d (id INT)", i),
					Note: ddlnote.Note{Scope: ddlnote.Shared, ID: fmt.Sprint(i)}.JSON(),
				}}
				if _, err := s.tracker.Pass(s.state, in); err != nil {
					s.t.Fatal(err)
				}
			}
			if !s.tracker.Holds(left, []Table{{}}) || s.tracker.Holds(right, []Table{{}}) {
				s.t.Fatal("only the statements of the shard that is ahead must wait")
			}
		},
	} {
		t.Run(name, func(t *testing.T) { test(newScript(t)) })
	}
}

// texts has logged statements of the compact database tenant, and what the log gets for each.
var texts = [][2]string{
	{"CREATE TABLE old_tenant.t (old_tenant INT)", "CREATE TABLE `tenant`.t (old_tenant INT)"},
	{"ALTER DATABASE old_tenant CHARSET latin1", "ALTER DATABASE `tenant` CHARSET latin1"},
	{"CREATE TABLE t (id INT) SHARD BY (id)", "CREATE TABLE t (id INT)"},
	{"ALTER TABLE t SHARD BY (id)", ""},
	{"ALTER TABLE t DROP CHECK `positive#`", "ALTER TABLE t DROP CHECK `positive`"},
	{"CREATE TABLE `t` (`id` int) START TRANSACTION", "CREATE TABLE `t` (`id` int)"},
	{"CREATE DEFINER=`plr_u_ann_x`@`%` VIEW v AS SELECT 1", "CREATE DEFINER=`ann`@`10.%` VIEW v AS SELECT 1"},
	{"CREATE DEFINER=`plr_u_bob_x`@`%` VIEW v AS SELECT 1", "CREATE DEFINER=`dropped_user`@`%` VIEW v AS SELECT 1"},
	{"CREATE DEFINER=`plr_owner`@`%` VIEW v AS SELECT 1", "CREATE DEFINER=`dropped_user`@`%` VIEW v AS SELECT 1"},
	{"ALTER TABLE t COMMENT '\n/* _pelorus:note e30 */'", "ALTER TABLE t COMMENT '\n/* _pelorus:note e30 */'"},
	{noted("ALTER TABLE t AUTO_INCREMENT = 5", ddlnote.Hidden, ""), ""},
	{"/* pelorus:change keys */ ALTER TABLE t DROP FOREIGN KEY k", ""},
	{" /* pelorus:related x */ CREATE TABLE h (a INT)", "/* pelorus:related x */ CREATE TABLE h (a INT)"},
	{"UPDATE t SET n = 1 /* _pelorus */", "STOP"},
	{"CREATE TABLE _plr_abc_new LIKE t", ""},
	{"CREATE TABLE _plr_restore_1 (id INT)", "CREATE TABLE _plr_restore_1 (id INT)"},
	{"DROP TABLE IF EXISTS _pelorus_index_5f0c2a91d3e47b68", ""},
	{"CREATE TABLE _pelorus.t (id INT)", ""},
	{"CREATE DATABASE _pelorus_trash_1", ""},
	{"DROP TRIGGER IF EXISTS _rows_of_totals_i", ""},
	{"DROP /*!40005 TEMPORARY */ TABLE IF EXISTS t", ""},
	{"ANALYZE TABLE t", ""},
	{"FLUSH TABLES", ""},
	{"CREATE USER u", ""},
	{"RENAME TABLE totals TO _plr_old, _plr_new TO totals", "STOP"},
	{"UPDATE t SET n = 1", "STOP"},
}

func TestTexts(t *testing.T) {
	for _, c := range texts {
		t.Run(c[0], func(t *testing.T) {
			s := newScript(t)
			out := s.passIn(left, "old_tenant", c[0], nil)
			s.want(out, strings.FieldsFunc(c[1], func(rune) bool { return false }))
			if len(out) > 0 && out[0].GetDatabase() != "tenant" {
				t.Errorf("the default database is %s", out[0].GetDatabase())
			}
		})
	}
}

func TestSettings(t *testing.T) {
	s := newScript(t)
	s.marked(left, ddlnote.Hidden, "DROP TABLE t")

	const invokerCode = 11
	invoker := append([]byte{invokerCode, 11}, "plr_u_ann_x\x01%"...)
	unknown := []byte{200, 1, 2}
	noFlags := []byte{0, 0, 0, 0, 0}
	out := s.passIn(left, "shop", noted("DROP TABLE t", ddlnote.Alone, ""), slices.Concat(noFlags, invoker, unknown))
	noKeyChecks := []byte{0, 0, 0, 0, 4}
	want := slices.Concat(noKeyChecks, []byte{invokerCode}, []byte("\x03ann\x0410.%"), unknown)
	if got := out[0].GetStatusVariables(); !slices.Equal(got, want) {
		t.Errorf("the settings are %q, want %q", got, want)
	}

	note := ddlnote.Note{Scope: ddlnote.Alone, TimeZone: "+02:00"}
	out = s.passIn(left, "shop", withNote("ALTER TABLE t DROP a", note), unknown)
	if got := event.ParseSettings(out[0].GetStatusVariables()).TimeZone; string(got) != note.TimeZone {
		t.Errorf("the time zone is %q", got)
	}
}

// FuzzPass requires that a statement which both shards log ends its wait, and survives a
// checkpoint.
func FuzzPass(f *testing.F) {
	for i, c := range texts {
		f.Add(noted(c[0], ddlnote.Scope(i%int(ddlnote.Copy+1)), ""), []byte{0, 0, 0, 0, 0})
	}
	carried := ddlnote.Note{Scope: ddlnote.Shared, Subject: &ddlnote.Subject{Database: "shop"}}
	f.Add(withNote("DROP PROCEDURE IF EXISTS shop._pelorus_note", carried), []byte{3})
	f.Fuzz(func(t *testing.T, text string, variables []byte) {
		s := newScript(t)
		s.passIn(left, "shop", text, variables)
		s.passIn(right, "shop", text, variables)
		s.restart()
		if s.tracker.Pending() {
			t.Error("the statement still waits")
		}
	})
}

func FuzzCheckpoint(f *testing.F) {
	s := newScript(f)
	s.pass(left, "DROP TABLE t")
	f.Add(s.tracker.Encode())
	f.Fuzz(func(t *testing.T, encoded []byte) {
		if tracker, err := NewTracker(encoded); err == nil {
			tracker.Due(newScript(t).state)
		}
	})
}

func TestDropOfKeptCopy(t *testing.T) {
	s := newScript(t)
	s.pass(right, "DROP DATABASE old_tenant")
	s.idle(time.Minute)
	if out := s.passIn(left, "shop", "DROP DATABASE old_tenant", nil); len(out) != 1 {
		t.Errorf("the drop on the home appears as %v", out)
	}
}
