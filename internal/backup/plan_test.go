package backup

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// scenario describes an archive of keyspace k with the shards -80 and 80-. Times are in seconds.
// Each shard commits once a second, and stores a segment every five.
type scenario struct {
	// ddl holds the statements of each shard by time.
	ddl [2]map[int]string
	// records holds the records of workflows from a time on.
	records map[int][]proto.Message
	// running is what 80- reports in its segments. If it is nil, the segments do not say.
	running map[string]int64
	// vschemas has those of the databases other than k.
	vschemas map[string]string
	// failovers counts those before the archive begins. commitsLost is the flag of the shard
	// records.
	failovers   uint64
	commitsLost bool
}

const scenarioEnd = 99

func (s scenario) archive(t *testing.T) Archive {
	ctx := t.Context()
	repo, err := storage.Open(storage.Config{URL: "file://" + t.TempDir()})
	must(t, err)
	must(t, repo.Init(ctx))
	a := Archive{Repo: repo, Cluster: "c"}
	record := func(key string, m proto.Message) archive.Record {
		data, err := proto.Marshal(m)
		must(t, err)
		return archive.Record{Key: key, Value: data, Revision: 1}
	}
	fixed := []archive.Record{record(topo.KeyspaceKey("k"), &topov1.Keyspace{Name: new("k")})}
	if _, isListed := s.vschemas["k"]; !isListed {
		fixed = append(fixed,
			record(topo.DatabaseKey("k", "k"), &topov1.Database{Name: new("k"), Keyspace: new("k"), Home: []byte{0}}))
	}
	for name, text := range s.vschemas {
		fixed = append(fixed, record(topo.DatabaseKey("k", name), &topov1.Database{Name: &name, Keyspace: new("k")}),
			record(topo.VSchemaKey("k", name), &topov1.VSchema{Json: &text}))
	}
	for i, name := range []string{"-80", "80-"} {
		shard := shardAt(name)
		shard.Term = new(1 + s.failovers)
		shard.CommitsLost = &s.commitsLost
		fixed = append(fixed, record(topo.ShardKey("k", name), shard))
		for first := 0; first < scenarioEnd; first += 5 {
			ref := SegmentRef{Run: Run{Term: *shard.Term, ID: 1, Chain: 1}, Seq: uint64(first / 5), Origin: first == 0}
			segment := &backupv1.Segment{
				Flavor: new("mariadb"), From: new(fmt.Sprint("0-1-", first+1)), To: new(fmt.Sprint("0-1-", first+6)),
			}
			if s.running != nil {
				segment.Running = &backupv1.RunningDdl{Since: []map[string]int64{nil, s.running}[i]}
			}
			for at := first; at < first+5; at++ {
				ref.Time = int64(at) * second
				segment.Transactions = append(segment.Transactions, &backupv1.Transaction{
					Gtid: new(fmt.Sprint("0-1-", at+2)), Time: new(ref.Time), NotBefore: new(ref.Time),
				})
				if text, ok := s.ddl[i][at]; ok {
					ref.Notable = true
					segment.Marks = append(segment.Marks, &backupv1.Mark{
						Index: new(uint32(at - first)), Kind: backupv1.MarkKind_MARK_KIND_DDL.Enum(),
						Text: new(text[:min(len(text), 1024)]), Database: new(ChangedDatabase(text, "")),
					})
				}
			}
			must(t, a.Log(RefOf(shard)).Append(ctx, ref, segment))
		}
	}
	packSmall(t, a.Log(RefOf(shardAt("-80")))) // so that every plan reads both forms of a log
	for at := range scenarioEnd {
		list, changed := s.records[at]
		if !changed && at > 0 {
			continue
		}
		records := slices.Clone(fixed)
		for i, m := range list {
			prefix := topo.SchemaChangesRange
			if _, ok := m.(*reshardv1.Movement); ok {
				prefix = topo.MovementsRange
			}
			records = append(records, record(fmt.Sprint(prefix, "k.w", i), m))
		}
		slices.SortFunc(records, func(a, b archive.Record) int { return strings.Compare(a.Key, b.Key) })
		now := time.Unix(int64(at), 0)
		ref, snapshot, err := NewSnapshot(&archive.Archive{Cluster: "c", TakenAt: now, Records: records})
		must(t, err)
		snapshot.PreviousUntil = timestamppb.New(now)
		must(t, a.PutSnapshot(ctx, ref, snapshot))
	}
	must(t, a.Confirm(ctx, time.Unix(scenarioEnd+1, 0)))
	return a
}

func swapOf(id, sql string) string {
	return fmt.Sprintf("%s%x */ %s%s */ RENAME TABLE `k`.`t` TO `k`.`_plr_%[4]s_old`, `k`.`_plr_%[4]s_new` TO `k`.`t`",
		marker.SwapComment, sql, marker.ChangeComment, id)
}

func changeRecord(id string, generation uint32, decided bool, foreignKeys ...string) proto.Message {
	return &migrationv1.SchemaChange{
		Workflow: new("k." + id), Id: &id, Keyspace: new("k"), Table: new("t"), Generation: &generation,
		Decided: &decided, OldForeignKeys: foreignKeys,
	}
}

func moveRecord(from, to string, generation uint32, state reshardv1.MovementState) *reshardv1.Movement {
	return &reshardv1.Movement{
		Workflow: new("w"), Generation: &generation, State: &state, Tables: []*reshardv1.MovedTable{{Name: new("t")}},
		Sources: []*reshardv1.MovementEnd{{Keyspace: &from}}, Targets: []*reshardv1.MovementEnd{{Keyspace: &to}},
	}
}

const (
	stopped = reshardv1.MovementState_MOVEMENT_STATE_STOPPED
	running = reshardv1.MovementState_MOVEMENT_STATE_RUNNING
)

// TestPlanAtEveryMoment plans a restore to each second of a scenario, and to its latest point.
// The lower tiers try only the seconds at which the answer changes.
func TestPlanAtEveryMoment(t *testing.T) {
	const alter, id = "ALTER TABLE t ADD c INT", "0123abcd"
	long := alter + " COMMENT '" + strings.Repeat("x", 2000) + "'"
	addKeys := marker.ChangeComment + id + " */ ALTER TABLE `k`.`t` ADD CONSTRAINT f FOREIGN KEY (p) REFERENCES p (id)"
	both := func(text string, first, second int) [2]map[int]string {
		return [2]map[int]string{{first: text}, {second: text}}
	}
	decided := map[int][]proto.Message{10: {changeRecord(id, 1, false)}, 19: {changeRecord(id, 1, true)}}
	// A cutover ends with the statement that adds the table's foreign keys, even if it has none.
	closing := marker.ChangeComment + id + " */ ALTER TABLE `k`.`t`"
	swaps := func(sql string) [2]map[int]string {
		return [2]map[int]string{{20: swapOf(id, sql), 21: closing}, {79: swapOf(id, sql), 80: closing}}
	}
	idle := map[string]int64{}
	cases := map[string]struct {
		scenario
		// moved lists the intervals whose times are moved to the second before them.
		moved [][2]int
		// partial is true if the latest plan explains a difference in t.
		partial bool
	}{
		"swaps far apart":  {scenario{ddl: swaps(alter), records: decided}, [][2]int{{20, 79}}, false},
		"a long statement": {scenario{ddl: swaps(long), records: decided}, [][2]int{{20, 79}}, false},
		"no record yet":    {scenario{ddl: both(swapOf(id, alter), 22, 20)}, [][2]int{{20, 21}}, false},
		"disaster between swaps": {
			scenario{ddl: [2]map[int]string{{20: swapOf(id, long)}}, records: decided}, [][2]int{{20, 99}}, false,
		},
		"revert": {scenario{ddl: [2]map[int]string{
			{20: swapOf(id, alter), 50: swapOf(id, "ALTER TABLE t DROP c")},
			{21: swapOf(id, alter), 40: swapOf(id, "ALTER TABLE `t` DROP `c`")},
		}}, [][2]int{{20, 20}, {40, 49}}, false},
		"foreign keys follow the swap": {scenario{ddl: [2]map[int]string{
			{20: swapOf(id, alter), 30: addKeys}, {21: swapOf(id, alter), 25: addKeys},
		}}, [][2]int{{20, 29}}, false},
		"disaster before the foreign keys": {scenario{
			ddl:     [2]map[int]string{{20: swapOf(id, alter)}, {21: swapOf(id, alter), 25: addKeys}},
			records: map[int][]proto.Message{19: {changeRecord(id, 1, true, "f")}},
		}, [][2]int{{20, 99}}, false},
		"disaster before the triggers": {scenario{
			ddl: [2]map[int]string{
				{20: swapOf(id, alter), 22: marker.RelatedComment + id + " */ ALTER TABLE `k`.`t` DROP FOREIGN KEY f"},
				{21: swapOf(id, alter), 25: closing},
			},
			records: map[int][]proto.Message{19: {changeRecord(id, 1, true)}},
		}, [][2]int{{20, 99}}, false},
		"two cutovers in succession": {scenario{records: map[int][]proto.Message{
			10: {changeRecord(id, 1, false), changeRecord("b", 1, false)},
			20: {changeRecord(id, 2, false), changeRecord("b", 1, false)},
			21: {changeRecord(id, 2, false), changeRecord("b", 2, false)},
		}}, [][2]int{{20, 21}}, false},
		"overlapping statements": {scenario{ddl: [2]map[int]string{
			{20: alter, 25: "DROP VIEW v"}, {30: alter, 40: "DROP VIEW v"},
		}}, [][2]int{{20, 39}}, false},
		"tenants on two shards": {scenario{
			ddl:      [2]map[int]string{{20: "TRUNCATE a.t", 90: "TRUNCATE b.t"}, {80: "TRUNCATE a.t"}},
			vschemas: map[string]string{"a": "", "b": ""},
		}, nil, false},
		"drop of a spread database": {scenario{
			ddl:      both("DROP DATABASE IF EXISTS `a`", 20, 30),
			vschemas: map[string]string{"a": `{"sharded": true}`},
		}, [][2]int{{20, 29}}, false},
		"helper tables":       {scenario{ddl: both("CREATE TABLE _plr_0123abcd_new LIKE t", 20, 80)}, nil, false},
		"maintenance":         {scenario{ddl: both("ANALYZE TABLE t", 20, 80)}, nil, false},
		"events on failover":  {scenario{ddl: both("ALTER EVENT e ENABLE", 20, 80)}, nil, false},
		"failed for good":     {scenario{ddl: [2]map[int]string{{90: alter}}, running: idle}, nil, true},
		"failed, no report":   {scenario{ddl: [2]map[int]string{{20: alter}}}, nil, true},
		"disaster, no report": {scenario{ddl: [2]map[int]string{{90: alter}}}, [][2]int{{90, 99}}, false},
		"disaster in a statement": {
			scenario{ddl: [2]map[int]string{{20: alter}}, running: map[string]int64{"t": 19 * second}},
			[][2]int{{20, 99}}, false,
		},
		"indexes of a copy": {scenario{
			ddl: both(alter, 20, 80), records: map[int][]proto.Message{10: {moveRecord("other", "k", 1, running)}},
		}, nil, false},
		"a copy without a record": {scenario{
			ddl:     both("CREATE TABLE t (id INT)", 20, 20),
			records: map[int][]proto.Message{23: {moveRecord("other", "k", 1, running)}},
		}, [][2]int{{20, 22}}, false},
	}
	for i, sql := range []string{
		alter, long, "CREATE TABLE t (id INT)", "DROP TABLE `t` /* generated by server */", "RENAME TABLE t TO u",
		"TRUNCATE t", "CREATE INDEX i ON t (c)", "DROP TRIGGER g",
		"CREATE ALGORITHM=UNDEFINED DEFINER=`u`@`%` SQL SECURITY DEFINER VIEW `v` AS SELECT 1",
		"CREATE DEFINER=`u`@`%` PROCEDURE `p`() BEGIN SELECT \"x\"; END",
	} {
		c := cases["maintenance"]
		c.ddl = both(sql, 70, 20)
		c.moved = [][2]int{{20, 69}}
		cases[fmt.Sprint("direct ", i)] = c
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			a := c.archive(t)
			for at := 15; at <= scenarioEnd; at++ {
				spec := &backupv1.RestoreSpec{Keyspaces: []string{"k"}}
				if at < scenarioEnd {
					spec.ToTime = timestamppb.New(time.Unix(int64(at), 0))
				}
				want := at
				atEdge := at == scenarioEnd
				for _, span := range c.moved {
					if span[0] <= at && at <= span[1] {
						want = span[0] - 1
					}
					atEdge = atEdge || slices.Contains([]int{span[0] - 1, span[0], span[1], span[1] + 1}, at)
				}
				if !atEdge && at != 50 && !testenv.AtLeast(testenv.Full) {
					continue
				}
				plan, err := a.Plan(t.Context(), spec)
				if err != nil {
					t.Fatalf("second %d: %v", at, err)
				}
				for _, cut := range plan.GetCuts() {
					if got := cut.GetPosition(); got != fmt.Sprint("0-1-", want+2) {
						t.Fatalf("second %d: %s ends at %s, want second %d", at, Path(cut.GetShard()), got, want)
					}
				}
				if want < at && !strings.Contains(fmt.Sprint(plan.GetNotes()), "so the restore ends before it") {
					t.Fatalf("second %d: the notes are %q", at, plan.GetNotes())
				}
				if at == scenarioEnd && (plan.GetPartialDdl()["k.t"] != "") != c.partial {
					t.Errorf("the partial statements are %q", plan.GetPartialDdl())
				}
			}
		})
	}
}

// TestRoutineStatements has sessions whose executions overlap all the time.
func TestRoutineStatements(t *testing.T) {
	texts := []string{"CREATE TABLE IF NOT EXISTS t (id INT)", "TRUNCATE t"}
	s := scenario{ddl: [2]map[int]string{{}, {}}, running: map[string]int64{}}
	for at := 20; at < 95; at++ {
		s.ddl[0][at] = texts[at%2]
		s.ddl[1][at+3] = texts[at%2]
	}
	plan, err := s.archive(t).Plan(t.Context(), &backupv1.RestoreSpec{ToTime: timestamppb.New(time.Unix(90, 0))})
	if err != nil || plan.GetTarget().GetSeconds() != 90 {
		t.Errorf("%v, %v", plan, err)
	}
}

func TestAllowDrift(t *testing.T) {
	a := scenario{ddl: [2]map[int]string{{20: "TRUNCATE t"}, {80: "TRUNCATE t"}}}.archive(t)
	plan, err := a.Plan(t.Context(), &backupv1.RestoreSpec{ToTime: timestamppb.New(time.Unix(50, 0)),
		AllowDrift: new(true)})
	if err != nil || plan.GetTarget().GetSeconds() != 50 || len(plan.GetNotes()) != 1 {
		t.Errorf("%v, %v", plan, err)
	}
}

// TestOrphansAtEveryStage follows a movetables workflow into keyspace k, and one out of it.
func TestOrphansAtEveryStage(t *testing.T) {
	materialization := moveRecord("other", "k", 3, running)
	materialization.Tables[0].Into = new(reserved.StagingTablePrefix + "sums")
	pending := moveRecord("other", "k", 1, reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING)
	pending.PendingCleanups = []*reshardv1.PendingCleanup{
		{Keyspace: new("k"), Shard: new("80-"), Drop: []string{"t", "u"}, Since: timestamppb.New(time.Unix(80, 0))},
	}
	a := scenario{ddl: [2]map[int]string{{85: "CREATE TABLE u (id INT)"}, {85: "CREATE TABLE u (id INT)"}},
		records: map[int][]proto.Message{
			5:  {moveRecord("other", "k", 1, stopped)},
			15: {moveRecord("other", "k", 1, stopped), changeRecord("a", 0, false)},
			20: {moveRecord("other", "k", 1, running)}, 30: {moveRecord("other", "k", 1, stopped)},
			40: {moveRecord("k", "other", 2, running)}, 50: nil, 60: {moveRecord("k", "k", 1, running)},
			70: {materialization}, 80: {pending},
		}}.archive(t)
	for at, want := range map[int64]string{
		10: "k/ [t] false", 17: "k/ [t] true", 25: "k/ [t] true", 35: "k/ [t] true", 45: "other/ [t] true", 55: "",
		65: "", 75: "k/ [sums] true", 83: "k/80- [t u] true", 90: "k/80- [t] true",
	} {
		plan, err := a.Plan(t.Context(), &backupv1.RestoreSpec{ToTime: timestamppb.New(time.Unix(at, 0))})
		must(t, err)
		got := ""
		for _, o := range plan.GetOrphans() {
			got += fmt.Sprint(o.GetKeyspace(), "/", o.GetShard(), " ", o.GetDrop(), " ", o.GetStarted())
		}
		if got != want || (len(plan.GetNotes()) == 0) != (at == 55) {
			t.Errorf("second %d: %q with notes %q, want %q", at, got, plan.GetNotes(), want)
		}
	}
}

func TestSettleGlobal(t *testing.T) {
	rules := func(pairs ...string) string {
		out := new(vschema.Rules)
		for pair := range slices.Chunk(pairs, 2) {
			out.Rules = append(out.Rules, vschema.Rule{FromTable: pair[0], ToTables: pair[1:]})
		}
		return out.Encode()
	}
	copying := rules("b.t", "a.t", "t", "a.t", "a.t@replica", "b.t", "view:v", "a.view:v", "u", "a.u")
	switched := rules("a.t", "b.t", "t", "b.t", "t@replica", "a.t", "u", "a.u")
	for name, c := range map[string]struct {
		rules     string
		movement  *reshardv1.Movement
		keyspaces []string
		want      string
	}{
		"copying": {copying, moveRecord("a", "b", 1, running), []string{"a", "b"}, rules("u", "a.u")},
		"switched": {switched, moveRecord("b", "a", 2, running), []string{"a", "b"},
			rules("a.t", "b.t", "t", "b.t", "u", "a.u")},
		"source alone": {switched, moveRecord("b", "a", 2, running), []string{"a"}, rules("u", "a.u")},
		"target alone": {switched, moveRecord("b", "a", 2, running), []string{"b"}, rules("t", "b.t")},
	} {
		c.movement.Objects = []*reshardv1.MovedObject{{Kind: new("VIEW"), Name: new("v")}}
		archived := &Topology{
			Keyspaces: map[string]*topov1.Keyspace{"a": {}, "b": {}}, Rules: c.rules,
			Movements: []*reshardv1.Movement{c.movement}, Global: []archive.Record{{Key: topo.RoutingRulesRange}},
		}
		records, _, err := archived.SettleGlobal(c.keyspaces)
		must(t, err)
		got := new(topov1.RoutingRules)
		must(t, proto.Unmarshal(records[0].Value, got))
		if got.GetJson() != c.want {
			t.Errorf("%s: %s, want %s", name, got.GetJson(), c.want)
		}
	}
}

func TestSettleVSchema(t *testing.T) {
	text, err := SettleVSchema(`{"sharded": true, "vindexes": {"hash": {"type": "hash"},
"name": {"type": "lookup", "owner": "t", "params": {"table": "k.names", "from": "name", "to": "ksid"}},
"mail": {"type": "lookup", "owner": "u", "params": {"table": "k.mails", "from": "mail", "to": "ksid"}}}, "tables": {
"t": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "name", "name": "name"}]},
"u": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "mail", "name": "mail"}]}}}`, "k", &backupv1.Plan{
		Orphans: []*backupv1.Orphan{
			{Keyspace: new("k"), Drop: []string{"t"}, Started: new(true)}, {Keyspace: new("k"), Drop: []string{"u"}},
			{Keyspace: new("other"), Drop: []string{"u"}, Started: new(true)},
		},
	})
	must(t, err)
	doc, err := vschema.Parse(text)
	must(t, err)
	if _, kept := doc.Tables["u"]; !kept || len(doc.Tables) != 1 || len(doc.Vindexes) != 2 {
		t.Errorf("want table u with its two vindexes:\n%s", text)
	}
}

func FuzzReadStatement(f *testing.F) {
	f.Add(swapOf("0123abcd", "ALTER TABLE t ADD c INT"))
	f.Add("SET STATEMENT a = 1 FOR DROP TRIGGER g")
	f.Fuzz(func(t *testing.T, text string) {
		if s, _ := readStatement(text); slices.Contains(s.names, "") {
			t.Errorf("%q has an empty name", text)
		}
	})
}

func TestUserStatement(t *testing.T) {
	const alter = "ALTER TABLE t DROP COLUMN c"
	for logged, want := range map[string]string{
		alter: alter, swapOf("0123abcd", alter): alter, "DELETE FROM t (150 rows)": "DELETE FROM t (150 rows)",
		"ALTER TABLE k._plr_0123abcd_new DROP COLUMN c":                               "",
		marker.ChangeComment + "0123abcd */ ALTER TABLE t ADD CONSTRAINT f CHECK (1)": "",
		"CREATE TABLE _pelorus.redo (id INT)":                                         "",
	} {
		if got, ok := UserStatement(logged); ok != (want != "") || (ok && got != want) {
			t.Errorf("%s: %q, %v, want %q", logged, got, ok, want)
		}
	}
}

// packSmall packs all but the last segments of a log in two levels of three entries.
func packSmall(t *testing.T, l Log) {
	for _, count := range []int{18, 6} {
		entries, err := l.entries(t.Context())
		must(t, err)
		for group := range slices.Chunk(entries[:count], 3) {
			_, err := l.writePack(t.Context(), group)
			must(t, err)
		}
	}
	_, err := l.Compact(t.Context(), time.Unix(0, 0)) // it only deletes what is packed
	must(t, err)
}

func TestIndexRepairSeq(t *testing.T) {
	const none = -1
	for name, c := range map[string]struct {
		scenario
		at, want int64
	}{
		"the clock skew before the cut": {scenario{}, 52, 8},
		"a young shard":                 {scenario{}, 7, 0},
		"an old failover":               {scenario{failovers: 1}, 52, 8},
		"a recent failover":             {scenario{failovers: 1}, 7, none},
		"lost commits":                  {scenario{failovers: 1, commitsLost: true}, 52, none},
	} {
		plan, err := c.archive(t).Plan(t.Context(), &backupv1.RestoreSpec{ToTime: timestamppb.New(time.Unix(c.at, 0))})
		must(t, err)
		for _, cut := range plan.GetCuts() {
			got := int64(none)
			if cut.IndexRepairSeq != nil {
				got = int64(cut.GetIndexRepairSeq())
			}
			if got != c.want {
				t.Errorf("%s: the repair starts in segment %d, want %d", name, got, c.want)
			}
		}
	}
}
