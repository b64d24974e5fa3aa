package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// cutoverMargin is the time on both sides of a cutover that a restore avoids, in microseconds. It
// allows for the difference between the clocks of control nodes and primaries.
const cutoverMargin = int64(time.Second / time.Microsecond)

// Topology is the decoded form of a snapshot.
type Topology struct {
	Keyspaces map[string]*topov1.Keyspace
	// Serving holds each keyspace's serving shards that have had a primary.
	Serving map[string][]*topov1.Shard
	Tablets []*topov1.Tablet
	// Databases holds the databases in all states by name, including the first of each keyspace.
	Databases map[string]*topo.Database
	// Rules holds the routing rules as JSON.
	Rules string
	// Movements holds the workflows that were moving rows.
	Movements []*reshardv1.Movement
	// SchemaChanges holds the online schema changes. A restore keeps only the serving tables.
	SchemaChanges []*migrationv1.SchemaChange
	// LastPlacement is the value of topo.LastPlacementKey.
	LastPlacement string
	// ClusterVersion is not among Global, because a restore must check it.
	ClusterVersion fact.Fact[upgrade.Version]
	// Global holds the records that belong to no keyspace, such as users and routing rules.
	Global []archive.Record

	// at is the position of the export, and userChanges is Snapshot.user_changes.
	at          topo.Position
	userChanges []*backupv1.UserChange
}

// Archived reports whether a snapshot includes the record at a topology key.
func Archived(key string) bool {
	switch topo.Classify(key) {
	case topo.ClassTransient, topo.ClassIndex, topo.ClassPolicy, topo.ClassOpenWorkflow, topo.ClassFinishedWorkflow:
		return false
	}
	return key != topo.SpecKey // it names the tablets and hosts of this cluster, not of a restored one
}

func decodeTopology(records []archive.Record) (*Topology, error) {
	t := &Topology{
		Keyspaces: map[string]*topov1.Keyspace{}, Serving: map[string][]*topov1.Shard{},
		Databases: map[string]*topo.Database{},
	}
	ofKeyspace := map[string][]topo.KV{} // what determines its databases
	for _, r := range records {
		var err error
		kv := topo.KV{Key: r.Key, Value: r.Value, ModRevision: max(r.Revision, 1)}
		switch class := topo.Classify(r.Key); class {
		case topo.ClassKeyspace:
			k := new(topov1.Keyspace)
			err = topo.Unmarshal(r.Value, k)
			t.Keyspaces[k.GetName()] = k
		case topo.ClassShard:
			s := new(topov1.Shard)
			err = topo.Unmarshal(r.Value, s)
			if (s.Serving == nil || s.GetServing()) && s.GetTerm() > 0 {
				t.Serving[s.GetKeyspace()] = append(t.Serving[s.GetKeyspace()], s)
			}
		case topo.ClassTablet:
			tablet := new(topov1.Tablet)
			err = topo.Unmarshal(r.Value, tablet)
			t.Tablets = append(t.Tablets, tablet)
		case topo.ClassVSchema, topo.ClassDatabase:
			keyspace, _ := topo.DatabaseOfKey(r.Key)
			ofKeyspace[keyspace] = append(ofKeyspace[keyspace], kv)
		case topo.ClassMovement:
			m := new(reshardv1.Movement)
			err = topo.Unmarshal(r.Value, m)
			t.Movements = append(t.Movements, m)
		case topo.ClassSchemaChange:
			c := new(migrationv1.SchemaChange)
			err = topo.Unmarshal(r.Value, c)
			t.SchemaChanges = append(t.SchemaChanges, c)
		case topo.ClassRoutingRules:
			rules := new(topov1.RoutingRules)
			err = topo.Unmarshal(r.Value, rules)
			t.Rules = rules.GetJson()
			t.Global = append(t.Global, r)
		default:
			if r.Key == topo.ClusterVersionKey {
				t.ClusterVersion = upgrade.Parse(string(r.Value))
			} else if Archived(r.Key) {
				t.Global = append(t.Global, r)
			}
			if r.Key == topo.LastPlacementKey {
				t.LastPlacement = string(r.Value)
			}
		}
		if err != nil {
			return nil, fmt.Errorf("decode the record %s: %w", r.Key, err)
		}
	}
	for keyspace, kvs := range ofKeyspace {
		databases, err := topo.DecodeDatabases(keyspace, kvs)
		if err != nil {
			return nil, err
		}
		maps.Copy(t.Databases, databases)
	}
	return t, nil
}

// Code returns the records of package coderegistry by their keys.
func (t *Topology) Code() map[string][]byte {
	records := map[string][]byte{}
	for _, r := range t.Global {
		if strings.HasPrefix(r.Key, topo.CodeRange) {
			records[r.Key] = r.Value
		}
	}
	return records
}

// isSwitching reports whether a table had its new placement in the vschema, while a shard may have
// had its old rows.
func (t *Topology) isSwitching() bool {
	return slices.ContainsFunc(t.SchemaChanges, func(c *migrationv1.SchemaChange) bool {
		if c.GetMove() == nil || !c.GetDecided() {
			return false
		}
		d := t.Databases[cmp.Or(c.GetDatabaseName(), c.GetKeyspace())]
		return d != nil && d.Barriers.Has(vschema.RowsBarrier, c.GetTable())
	})
}

// SnapshotRef is what a snapshot's key says about it.
type SnapshotRef struct {
	// Time is when the control node had read the records, in Unix microseconds.
	Time int64
	// Layout is a hash of all that a cutover changes, and Content of all records.
	Layout, Content string
	// Moving is true if a workflow was moving rows, so that a cutover could follow at any time.
	Moving bool
}

// Name returns the key below the topology directory.
func (s SnapshotRef) Name() string {
	return fmt.Sprintf("%016d.%s.%s.%t", s.Time, s.Layout, s.Content, s.Moving)
}

func parseSnapshot(name string) (s SnapshotRef, ok bool) {
	f := strings.Split(name, ".")
	if len(f) != 4 {
		return s, false
	}
	s = SnapshotRef{Layout: f[1], Content: f[2], Moving: f[3] == "true"}
	s.Time, _ = strconv.ParseInt(f[0], 10, 64) // the comparison below detects an error
	return s, s.Name() == name
}

// NewSnapshot encodes the archived records of a topology export.
func NewSnapshot(export *archive.Archive) (SnapshotRef, *backupv1.Snapshot, error) {
	kept := *export
	kept.Records = nil
	content, layout := sha256.New(), sha256.New()
	for _, r := range export.Records {
		if Archived(r.Key) {
			kept.Records = append(kept.Records, r)
			fmt.Fprintf(content, "%q%q", r.Key, r.Value)
		}
	}
	t, err := decodeTopology(kept.Records)
	if err != nil {
		return SnapshotRef{}, nil, err
	}
	serving := map[string][]string{}
	for keyspace, shards := range t.Serving {
		for _, s := range shards {
			serving[keyspace] = append(serving[keyspace], shardDir(RefOf(s)))
		}
	}
	fmt.Fprintf(layout, "%q%q", serving, t.Rules) // fmt sorts the keys
	for _, c := range t.SchemaChanges {
		if c.GetGeneration() > 1 { // the shards swap their tables at slightly different times
			fmt.Fprintf(layout, "%q%d", c.GetId(), c.GetGeneration())
		}
	}
	// The cutover of these changes neither a shard nor a rule, but it does change where rows are.
	for _, m := range t.Movements {
		kind := move.KindOf(m)
		if move.Imports(m) && m.GetGeneration() > 1 {
			fmt.Fprintf(layout, "%q%d", m.GetWorkflow(), m.GetGeneration())
		}
		if kind != move.KindPlacement && kind != move.KindDatabase || hasEnded(m) {
			continue
		}
		if d := t.Databases[move.SourceDatabase(m)]; d != nil {
			fmt.Fprintf(layout, "%q%q%q", m.GetWorkflow(), d.Home(), d.VSchema)
		}
	}
	if t.LastPlacement != "" { // the hash of other clusters must not change with the release
		fmt.Fprintf(layout, "%q%t", t.LastPlacement, t.isSwitching())
	}
	data, err := kept.Encode()
	return SnapshotRef{
		Time: export.TakenAt.UnixMicro(), Moving: len(t.Movements)+len(t.SchemaChanges) > 0,
		Layout: fmt.Sprintf("%.8x", layout.Sum(nil)), Content: fmt.Sprintf("%.8x", content.Sum(nil)),
	}, &backupv1.Snapshot{Archive: data}, err
}

func (a Archive) topologyDir() string { return a.Cluster + "/topology" }

// PutSnapshot stores a snapshot.
func (a Archive) PutSnapshot(ctx context.Context, ref SnapshotRef, s *backupv1.Snapshot) error {
	return a.Repo.Create(ctx, a.topologyDir()+"/"+ref.Name(), s)
}

// Confirm records that the newest snapshot was still current at t.
func (a Archive) Confirm(ctx context.Context, t time.Time) error {
	return a.Repo.Replace(ctx, a.topologyDir()+"/confirmed", timestamppb.New(t))
}

// Confirmed returns the time of the latest Confirm in Unix microseconds, or 0.
func (a Archive) Confirmed(ctx context.Context) (int64, error) {
	t := new(timestamppb.Timestamp)
	err := a.Repo.Get(ctx, a.topologyDir()+"/confirmed", t)
	return t.AsTime().UnixMicro(), unlessMissing(err)
}

// Snapshots lists the topology snapshots, oldest first.
func (a Archive) Snapshots(ctx context.Context) ([]SnapshotRef, error) {
	names, err := a.Repo.List(ctx, a.topologyDir(), false)
	var out []SnapshotRef
	for _, name := range names {
		if s, ok := parseSnapshot(name); ok {
			out = append(out, s)
		}
	}
	return out, err
}

// Topology reads the snapshot with a name.
func (a Archive) Topology(ctx context.Context, name string) (*Topology, error) {
	t, _, err := a.readSnapshot(ctx, name)
	return t, err
}

func (a Archive) readSnapshot(ctx context.Context, name string) (_ *Topology, previousUntil int64, _ error) {
	s := new(backupv1.Snapshot)
	key := a.topologyDir() + "/" + name
	if err := a.Repo.Get(ctx, key, s); err != nil {
		return nil, 0, err
	}
	var t *Topology
	export, err := archive.Decode(s.GetArchive())
	if e, ok := errcode.Of(err); ok && e.Code() == errcode.OtherFormat {
		return nil, 0, e
	}
	if err == nil {
		t, err = decodeTopology(export.Records)
	}
	if err != nil {
		return nil, 0, errcode.Wrap(errcode.BackupDamaged, err, key)
	}
	t.at, t.userChanges = export.At, s.GetUserChanges()
	return t, s.GetPreviousUntil().AsTime().UnixMicro(), nil
}

// period is a time in which the same shards served. A gap between two periods holds a cutover,
// whose exact time is unknown.
type period struct {
	Range
	// afterCutover is true if a gap precedes the period.
	afterCutover bool
	snapshots    []SnapshotRef
	// layout is nil if the snapshot is damaged. serving holds its shards by keyspace.
	layout  *backupv1.Layout
	serving map[string][]*backupv1.ShardRef
}

// empty reports whether the margins of two cutovers in quick succession leave no time between them.
func (p period) empty() bool { return p.From > p.To }

// snapshotAt returns the period's snapshot that was current at t.
func (p period) snapshotAt(t int64) SnapshotRef {
	current := p.snapshots[0]
	for _, s := range p.snapshots {
		if s.Time <= t {
			current = s
		}
	}
	return current
}

// TopologyKnownAt reports whether the archive shows which shards were serving at t.
func (a Archive) TopologyKnownAt(ctx context.Context, t time.Time) (bool, error) {
	snapshots, err := a.Snapshots(ctx)
	if err != nil || len(snapshots) == 0 {
		return false, err
	}
	if last := snapshots[len(snapshots)-1]; !last.Moving || last.Time-cutoverMargin >= t.UnixMicro() {
		return true, nil
	}
	confirmed, err := a.Confirmed(ctx)
	return confirmed-cutoverMargin >= t.UnixMicro(), err
}

// readPeriods returns the history of the layout, oldest first.
func (a Archive) readPeriods(ctx context.Context) ([]period, error) {
	snapshots, err := a.Snapshots(ctx)
	if err != nil || len(snapshots) == 0 {
		return nil, err
	}
	var out []period
	for i, s := range snapshots {
		if i == 0 || s.Layout != snapshots[i-1].Layout {
			out = append(out, period{Range: Range{s.Time, math.MaxInt64}, afterCutover: i > 0 && snapshots[i-1].Moving})
		}
		out[len(out)-1].snapshots = append(out[len(out)-1].snapshots, s)
	}
	summary, err := a.readSummary(ctx, a.layoutsSummaryKey(), len(out))
	if err != nil {
		return nil, err
	}
	if err := fanout.UntilError(ctx, storage.Parallelism, out, func(ctx context.Context, i int, _ period) (err error) {
		p := &out[i]
		p.layout = summary.GetLayouts()[p.snapshots[0].Name()]
		if p.layout == nil {
			p.layout, err = a.readLayout(ctx, p.snapshots[0].Name())
		}
		p.serving = map[string][]*backupv1.ShardRef{}
		for _, s := range p.layout.GetServing() {
			p.serving[s.GetKeyspace()] = append(p.serving[s.GetKeyspace()], s)
		}
		if e, ok := errcode.Of(err); ok && e.Code() == errcode.BackupDamaged && i < len(out)-1 {
			return nil // only this period is lost
		}
		return err
	}); err != nil {
		return nil, err
	}
	for i := 1; i < len(out); i++ {
		previous := &out[i-1]
		previous.To = out[i].From
		// A small table can move between two snapshots, neither of which shows a workflow.
		hasMovedTable := out[i].layout.GetLastPlacement() != previous.layout.GetLastPlacement()
		out[i].afterCutover = out[i].afterCutover || hasMovedTable
		if out[i].afterCutover {
			until := out[i].layout.GetPreviousUntil()
			previous.To = max(until, previous.snapshots[len(previous.snapshots)-1].Time) - cutoverMargin
			out[i].From += cutoverMargin
		}
	}
	if last := snapshots[len(snapshots)-1]; last.Moving {
		confirmed, err := a.Confirmed(ctx)
		if err != nil {
			return nil, err
		}
		out[len(out)-1].To = max(confirmed, last.Time) - cutoverMargin
	}
	for i := range out {
		if out[i].layout.GetSwitching() { // no time in it has rows that match the vschema
			out[i].To = min(out[i].To, out[i].From-1)
		}
	}
	return out, nil
}
