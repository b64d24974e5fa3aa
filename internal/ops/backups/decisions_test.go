package backups

import (
	"strings"
	"testing"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

var noon = time.Date(2027, 1, 20, 12, 0, 0, 0, time.UTC)

// history returns one backup per day until noon, named by their letters. Upper case is damaged.
func history(letters string) (list []backup.Backup) {
	for i, letter := range letters {
		at := timestamppb.New(noon.AddDate(0, 0, i+1-len(letters)))
		list = append(list, backup.Backup{
			Manifest:     &backupv1.Manifest{Id: new(string(letter)), StartedAt: at, FinishedAt: at},
			Verification: &backupv1.Verification{Damaged: new(unicode.IsUpper(letter))},
		})
	}
	return list
}

func TestSelectBackups(t *testing.T) {
	keep := func(n uint32) *backupv1.PruneSpec { return &backupv1.PruneSpec{Keep: &n} }
	open := func(id, kind string) []*workflowv1.Workflow { return []*workflowv1.Workflow{{Id: &id, Kind: &kind}} }
	for _, c := range []struct {
		name, backups string
		spec          *backupv1.PruneSpec
		open          []*workflowv1.Workflow
		// want is FINISHED/ABANDONED/OLDEST KEPT. The backups x and y are unfinished.
		want string
	}{
		{"by count", "abcd", keep(2), nil, "ab/xy/c"},
		{"a damaged backup does not count", "abcD", keep(2), nil, "a/xy/b"},
		{"fewer than wanted", "ab", keep(3), nil, "/xy/"},
		{"the last usable one always stays", "abC", keep(0), nil, "a/xy/b"},
		{"nothing is usable", "AB", keep(1), nil, "/xy/"},
		{
			"the period needs a backup before it", "abcd", &backupv1.PruneSpec{KeepFor: durationpb.New(36 * time.Hour)},
			nil, "a/xy/b",
		},
		{"no policy", "abcd", &backupv1.PruneSpec{}, nil, "/xy/"},
		{"a running backup stays", "ab", keep(1), open("y", KindBackup), "a/x/b"},
		{"during a restore", "ab", keep(1), open("r", KindRestore), "refused"},
		{"during a verification", "ab", keep(1), open("v", KindVerify), "refused"},
		{"by name", "abc", &backupv1.PruneSpec{Id: new("b")}, nil, "b//"},
		{"an unknown name", "abc", &backupv1.PruneSpec{Id: new("z")}, nil, "refused"},
		{"the only usable one", "aB", &backupv1.PruneSpec{Id: new("a")}, nil, "refused"},
		{"the only usable one, forced", "aB", &backupv1.PruneSpec{Id: new("a"), Force: new(true)}, nil, "a//"},
		{"a damaged one", "B", &backupv1.PruneSpec{Id: new("B")}, nil, "B//"},
	} {
		s, err := selectBackups(c.spec, history(c.backups), []string{"x", "y"}, c.open, noon)
		got := strings.Join(s.finished, "") + "/" + strings.Join(s.abandoned, "") + "/" + s.oldestKept
		if errcode.Has(err, errcode.BackupRefused) {
			got = "refused"
		}
		if got != c.want {
			t.Errorf("%s: got %s (%v), want %s", c.name, got, err, c.want)
		}
	}
}

func TestPruneSparesReaders(t *testing.T) {
	clone := func(keyspace, donor string) proto.Message {
		return &orchv1.RecoverySpec{Keyspace: &keyspace, Source: &donor}
	}
	restore := &backupv1.RestoreSpec{Keyspaces: []string{"shop"}}
	for _, c := range []struct {
		name, kind string
		spec       proto.Message
		isRefused  bool
	}{
		{"a clone from a backup", "clone", clone("shop", backup.Donor), true},
		{"a clone from a tablet", "clone", clone("shop", "zone1-101"), false},
		{"a clone in another keyspace", "clone", clone("blog", backup.Donor), false},
		{"the restore of a table", KindRestoreTable, restore, true},
		{"the restore of a database", KindRestoreDatabase, restore, true},
		{"the prune itself", KindPrune, &backupv1.PruneSpec{Keyspace: new("shop")}, false},
	} {
		spec, err := anypb.New(c.spec)
		if err != nil {
			t.Fatal(err)
		}
		var open []*workflowv1.Workflow
		if w := (&workflowv1.Workflow{Kind: &c.kind, Spec: spec}); usesBackups(w, "shop") {
			open = append(open, w)
		}
		_, err = selectBackups(&backupv1.PruneSpec{Keep: new(uint32(1))}, history("ab"), nil, open, noon)
		if errcode.Has(err, errcode.BackupRefused) != c.isRefused {
			t.Errorf("a prune during %s: got %v, want a refusal: %t", c.name, err, c.isRefused)
		}
	}
}

// healthy returns a tablet that can be backed up, after the changes.
func healthy(alias string, kind topov1.TabletType, changes ...func(*candidate)) candidate {
	c := candidate{
		Tablet:  &topov1.Tablet{Alias: &alias, Type: &kind},
		primary: kind == topov1.TabletType_TABLET_TYPE_PRIMARY,
		status: &tabletv1.FullStatus{
			Archive:     &tabletv1.ArchiveStatus{Url: new("file:///backups")},
			Server:      &tabletv1.ServerStatus{Responding: new(true)},
			Replication: &tabletv1.ReplicationStatus{Receiver: new("Yes"), Applier: new("Yes")},
		},
	}
	for _, change := range changes {
		change(&c)
	}
	return c
}

func TestChooseSource(t *testing.T) {
	primary := healthy("primary", topov1.TabletType_TABLET_TYPE_PRIMARY)
	replica := healthy("replica", topov1.TabletType_TABLET_TYPE_REPLICA)
	all := []candidate{primary, replica, healthy("rdonly", topov1.TabletType_TABLET_TYPE_RDONLY)}
	check := func(name string, all []candidate, wanted []string, failures map[string]int, want string) {
		t.Helper()
		if got, err := choose(all, wanted, failures, candidate.checkSource); got.GetAlias() != want {
			t.Errorf("%s: got %q (%v), want %q", name, got.GetAlias(), err, want)
		}
	}
	check("the least important traffic", all, nil, nil, "rdonly")
	check("after a failed copy", all, nil, map[string]int{"rdonly": 1}, "replica")
	check("by name", all, []string{"primary"}, nil, "primary")
	check("a name from another shard", all, []string{"elsewhere"}, nil, "rdonly")

	for name, fault := range map[string]func(*candidate){
		"silent agent":           func(c *candidate) { c.status = nil },
		"no storage":             func(c *candidate) { c.status.Archive = nil },
		"server down":            func(c *candidate) { c.status.Server.Responding = new(false) },
		"server unreported":      func(c *candidate) { c.status.Server = nil },
		"applier stopped":        func(c *candidate) { c.status.Replication.Applier = new("No") },
		"replication unreported": func(c *candidate) { c.status.Replication = nil },
		"data lost":              func(c *candidate) { c.status.Replication.DataLost = new(true) },
		"data may differ":        func(c *candidate) { c.Unfit = new(true) },
		"lagging": func(c *candidate) {
			c.status.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(maxSourceLag + time.Second)}
		},
	} {
		shard := []candidate{primary, healthy("replica", topov1.TabletType_TABLET_TYPE_REPLICA, fault)}
		check(name, shard, nil, nil, "primary")
		// An operator who names a tablet does not want the load on another one.
		check(name+", by name", shard, []string{"replica"}, nil, "")
	}
}

func TestAttemptsBackOff(t *testing.T) {
	var a attempts
	now, previous := noon, time.Duration(0)
	for range 3 {
		a.record("backup k.1", now)
		delay := a.next.Sub(now)
		if delay <= previous || !a.backingOff("backup k.1", now) || a.backingOff("backup k.1", a.next) {
			t.Fatalf("the delay is %v after %v", delay, previous)
		}
		now, previous = a.next, delay
	}
	if a.backingOff("backup_verify k.2", noon) {
		t.Error("failures of one goal delay another")
	}
	a.record("backup_verify k.2", now)
	if delay := a.next.Sub(now); delay >= previous {
		t.Errorf("a new goal starts with a delay of %v", delay)
	}
}

func TestRestoreKeepsDurabilityOnlyIfPossible(t *testing.T) {
	r := &restore{cuts: map[string]*backupv1.Cut{"shop/-80": {}, "shop/80-": {}, "shop2/-": {}}}
	in := func(cells string) (list []*topov1.Tablet) {
		for _, cell := range cells {
			list = append(list, &topov1.Tablet{Cell: new(string(cell))})
		}
		return list
	}
	for _, c := range []struct {
		durability    topov1.Durability
		first, second string // the cell of each tablet
		want          bool
	}{
		{topov1.Durability_DURABILITY_NONE, "a", "a", true},
		{topov1.Durability_DURABILITY_SEMI_SYNC, "aa", "aa", true},
		{topov1.Durability_DURABILITY_SEMI_SYNC, "aa", "a", false},
		{topov1.Durability_DURABILITY_CROSS_CELL, "ab", "aab", true},
		{topov1.Durability_DURABILITY_CROSS_CELL, "ab", "aa", false},
	} {
		tablets := map[string][]*topov1.Tablet{"shop/-80": in(c.first), "shop/80-": in(c.second)}
		if got := r.canAcknowledge(&topov1.Keyspace{Name: new("shop"), Durability: &c.durability},
			tablets); got != c.want {
			t.Errorf("%v with tablets in %s and %s: got %v", c.durability, c.first, c.second, got)
		}
	}
}

func TestRestoreNeverOverwrites(t *testing.T) {
	store := mem.New()
	defer store.Close()
	m := &Manager{Deps: Deps{Topo: topo.New(store)}}
	if err := m.checkTarget(t.Context(), &backupv1.RestoreSpec{}); err != nil {
		t.Errorf("an empty cluster is refused: %v", err)
	}
	if err := m.Topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}); err != nil {
		t.Fatal(err)
	}
	for into, allowed := range map[*string]bool{nil: false, new("shop"): false, new("SHOP"): false, new("copy"): true} {
		spec := &backupv1.RestoreSpec{Into: into}
		if err := m.checkTarget(t.Context(), spec); (err == nil) != allowed {
			t.Errorf("a restore into %q gives %v", spec.GetInto(), err)
		}
	}
}

func TestValidateRestore(t *testing.T) {
	for i, c := range []struct {
		spec  *backupv1.RestoreSpec
		valid bool
	}{
		{&backupv1.RestoreSpec{}, true},
		{&backupv1.RestoreSpec{Keyspaces: []string{"shop"}, Into: new("copy")}, true},
		{&backupv1.RestoreSpec{Into: new("copy")}, false},
		{&backupv1.RestoreSpec{Keyspaces: []string{"a", "b"}, Into: new("copy")}, false},
		{&backupv1.RestoreSpec{Keyspaces: []string{"shop"}, Into: new("../copy")}, false},
		{&backupv1.RestoreSpec{ToTime: timestamppb.New(noon), Before: new("0-1-5")}, false},
	} {
		if err := validateRestore(c.spec); (err == nil) != c.valid {
			t.Errorf("case %d (%v) gives %v", i, c.spec, err)
		}
	}
}

// findingList records the severity and the code of each finding.
type findingList []string

func (l *findingList) Add(severity controlv1.Severity, code, _, _, _ string) {
	*l = append(*l, strings.TrimPrefix(severity.String(), "SEVERITY_")+" "+code)
}

func TestBackupFindings(t *testing.T) {
	fresh := func(v *backupv1.Verification) backup.Backup {
		return backup.Backup{Manifest: &backupv1.Manifest{StartedAt: timestamppb.Now()}, Verification: v}
	}
	good, badLog := fresh(nil), fresh(&backupv1.Verification{Error: new("a segment is damaged")})
	damaged := fresh(&backupv1.Verification{Error: new("a chunk is damaged"), Damaged: new(true)})
	for _, c := range []struct {
		name  string
		state keyspaceState
		want  string
	}{
		{"healthy", keyspaceState{backups: []backup.Backup{good}}, ""},
		{"no backup", keyspaceState{}, "WARNING backup_stale"},
		{"a gap in the archive", keyspaceState{unrestorable: []string{"-80"}}, "ERROR not_restorable"},
		{
			"the newest failed", keyspaceState{backups: []backup.Backup{good, badLog}},
			"WARNING backup_verification_failed",
		},
		{"a newer backup covers the damaged log", keyspaceState{backups: []backup.Backup{badLog, good}}, ""},
		{
			"a damaged backup is kept", keyspaceState{backups: []backup.Backup{damaged, good}},
			"WARNING backup_verification_failed",
		},
	} {
		var found findingList
		checkBackups(&found, &topov1.Keyspace{}, &c.state)
		if got := strings.Join(found, ", "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
