package discovery

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The read-only tablet types.
const replica, rdonly = "replica", "rdonly"

// populate sets the keyspaces, databases and vschemas of the snapshot for a tablet type, which is
// "" for writes. shards has all shards by keyspace, and serves selects those that serve the type.
// It returns the stored vschemas. The caller must hold w.mu.
func (w *Watcher) populate(
	snap *Snapshot, tabletType string, shards map[string][]*Shard, serves func(*Shard) bool,
) map[string]vschema.Input {
	snap.Keyspaces = make(map[string]*Keyspace, len(w.views))
	inputs := make(map[string]vschema.Input, len(w.Current().Databases))
	snap.Binlogs = w.enabledBinlogs()
	addKeyspace := func(name string) *Keyspace {
		ks := newKeyspace(name, shards[name], serves)
		ks.tabletType = tabletType
		ks.rulesVersion = w.rulesVersion
		snap.Keyspaces[name] = ks
		return ks
	}
	for name, view := range w.views {
		for _, rec := range view.Record.GetImports().GetList() {
			source := addKeyspace(topo.SourceKeyspace(rec.GetWorkflow()))
			source.Import = rec
		}
		ks := addKeyspace(name)
		ks.Binlog = view.Record.GetBinlog()
		var serving []string
		for _, sh := range ks.Shards {
			serving = append(serving, sh.Name)
		}
		for _, stored := range view.Databases {
			// Each keyspace has its own watch. One may still show a database that has since been
			// dropped, and whose name a database of another keyspace now has.
			rival, isTaken := inputs[stored.Name]
			isOutdated := isTaken && rival.Generation > stored.Generation
			if !stored.IsVisible() || isOutdated {
				continue
			}
			in := stored.Input()
			in.Shards = serving
			inputs[stored.Name] = in
		}
	}

	served := inputs
	if len(w.sources) > 0 {
		served = maps.Clone(inputs)
		for name, in := range inputs {
			if rec := topo.ImportOf(w.views[in.Keyspace].Record, name); w.servesFromSource(rec) {
				served[name] = onSource(in, rec)
				snap.HasSource = true
			}
		}
	}
	snap.VSchema, snap.Problems = w.compile(tabletType, served)
	snap.Databases = make(map[string]*Database, len(inputs))
	for name, in := range inputs {
		view := w.views[in.Keyspace]
		stored := view.Databases[name]
		if keyspace := served[name].Keyspace; keyspace != in.Keyspace {
			stored = &topo.Database{Name: name, Keyspace: keyspace, DBName: name, Record: stored.Record}
		}
		db := snap.Keyspaces[stored.Keyspace].addDatabase(stored, snap.VSchema.Database(name).Sharded)
		db.moving = snap.VSchema.Database(name).Document().Moving
		db.Import = topo.ImportOf(view.Record, name)
		snap.Databases[name] = db
	}
	for _, ks := range snap.Keyspaces {
		if ks.First == nil {
			ks.addPlaceholder()
		}
	}
	countSwaps(w.Current(), snap)
	return inputs
}

// compiledVSchema is a compiled vschema.Cluster with its arguments and problems. It is immutable.
type compiledVSchema struct {
	inputs   map[string]vschema.Input
	rules    string
	cluster  *vschema.Cluster
	problems []error
}

// compile returns the vschemas for a tablet type. Most changes of the topology concern one tablet,
// primary or database, so the previous result is reused as far as possible: compiling tens of
// thousands of tables would delay the snapshot that ends a failover. The caller must hold w.mu.
func (w *Watcher) compile(tabletType string, inputs map[string]vschema.Input) (*vschema.Cluster, []error) {
	c := w.compiled[tabletType]
	if c != nil && c.rules == w.rules && maps.EqualFunc(c.inputs, inputs, vschema.Input.Equal) {
		return c.cluster, c.problems
	}
	previous := w.Current().For(tabletType).VSchema
	c = &compiledVSchema{inputs: inputs, rules: w.rules}
	c.cluster, c.problems = previous.Recompile(inputs, w.rules, w.version)
	w.compiled[tabletType] = c
	return c.cluster, c.problems
}

// addReadViews adds a view for each read-only tablet type whose serving shards differ from those
// that serve writes. The caller must hold w.mu.
func (w *Watcher) addReadViews(snap *Snapshot, shards map[string][]*Shard) {
	for name, typ := range map[string]topov1.TabletType{
		replica: topov1.TabletType_TABLET_TYPE_REPLICA, rdonly: topov1.TabletType_TABLET_TYPE_RDONLY,
	} {
		serves := func(sh *Shard) bool { return topo.Serves(sh.record, typ) }
		differs := false
		for _, list := range shards {
			differs = differs || slices.ContainsFunc(list, func(sh *Shard) bool { return serves(sh) != sh.Serving })
		}
		if !differs {
			continue
		}
		view := *snap
		view.byTabletType = nil
		w.populate(&view, name, shards, serves)
		view.Problems = snap.Problems // errors are reported for the main view
		if snap.byTabletType == nil {
			snap.byTabletType = map[string]*Snapshot{}
		}
		snap.byTabletType[name] = &view
	}
}

// changesLayout reports whether after needs a new Snapshot.Layout.
func changesLayout(before, after *Snapshot) bool {
	for _, typ := range []string{"", replica, rdonly} {
		was, is := before.For(typ), after.For(typ)
		for name := range is.Keyspaces {
			if was.Keyspaces[name] == nil {
				return true
			}
		}
		// A new database changes nothing, since a new layout also discards the cached values of
		// sequences and counters. A dropped one does, so that its successor inherits none.
		for name, old := range was.Databases {
			db := is.Databases[name]
			if db == nil || !db.sameRouting(old) || !slices.EqualFunc(db.Shards, old.Shards, (*Shard).Is) {
				return true
			}
		}
	}
	return false
}

// enabledBinlogs returns Snapshot.Binlogs. The caller must hold w.mu.
func (w *Watcher) enabledBinlogs() map[string]*topov1.MergedBinlog {
	logs := map[string]*topov1.MergedBinlog{}
	for name, view := range w.views {
		if record := view.Record.GetBinlog(); record != nil {
			logs[name] = record
		}
	}
	return logs
}
