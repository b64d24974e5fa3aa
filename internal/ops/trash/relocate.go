package trash

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/loader"
	"github.com/pelorusdb/pelorus/internal/move/pause"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file copies a part into the trash of the shards that own its rows today. The restore that
// follows is an ordinary one. See docs/design/trash.md.

// planRelocation reads where the tables of r belong.
func (s Service) planRelocation(ctx context.Context, r restore) (none relocation, _ error) {
	record := r.first()
	saved, err := vschema.Parse(record.GetVschema())
	if err != nil {
		return none, errcode.Wrap(errcode.InvalidVSchema, err, r.database())
	}
	then := layout{doc: saved, home: record.GetDatabase().GetHome(), shards: record.GetShards()}
	now := layout{home: then.home}
	now.doc, _ = vschema.Parse(record.GetVschema()) // a copy of saved
	keyspace := record.GetDatabase().GetKeyspace()
	shards, err := s.Topo.Shards(ctx, keyspace)
	if err != nil {
		return none, err
	}
	for _, sh := range shards {
		if sh.GetServing() {
			now.shards = append(now.shards, sh.GetName())
		}
	}
	d, err := s.Topo.Database(ctx, r.into)
	switch {
	case errors.Is(err, topo.ErrNotFound):
		d = nil
	case err != nil:
		return none, err
	case d.Keyspace != keyspace && r.isWholeDatabase():
		return none, errcode.New(errcode.RestoreNameTaken, "database "+r.database(), d.Name+" is in another keyspace")
	case d.Keyspace != keyspace:
		return none, errcode.New(errcode.DroppedUnavailable, r.id(), "database "+d.Name+" is in another keyspace now")
	case !d.IsDropped():
		now.home = d.Home()
		if err := s.adoptPlacements(ctx, r, d, now.doc); err != nil {
			return none, err
		}
	}
	return newRelocation(r.part, then, now, d), nil
}

// adoptPlacements gives each table in doc the placement of the existing table that it will replace.
func (s Service) adoptPlacements(ctx context.Context, r restore, d *topo.Database, doc *vschema.Document) error {
	if r.newName != "" || r.first().GetKind() == trash.DropDatabase {
		return nil
	}
	current, err := vschema.Parse(d.VSchema)
	if err != nil {
		return errcode.Wrap(errcode.InvalidVSchema, err, d.Name)
	}
	primaries, err := shards.Primaries(ctx, s.Topo, d.Name, nil)
	if err != nil {
		return err
	}
	for _, table := range r.selected() {
		// The kept rows of a lookup table have the keyspace IDs of the earlier placement, so
		// planVSchema must refuse such a table.
		hasLookup := max(len(doc.Tables[table].ColumnVindexes), len(current.Tables[table].ColumnVindexes)) > 1
		if hasLookup || samePlacement(doc, current, table) {
			continue
		}
		exists := false
		err := s.QueryPages(ctx, primaries[0], "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+
			value.String(d.DBName)+" AND TABLE_NAME = "+value.String(table), func([]string) { exists = true })
		if err == nil && exists {
			delete(doc.Tables, table)
			doc.Sharded = doc.Sharded || current.Sharded
			err = restoreEntry(doc, current, table, table, false)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// copying is one attempt at a relocation.
type copying struct {
	relocation
	service Service
	// readers and sources have a session and the whole record for each shard of the original.
	readers []*client.Conn
	sources []*tabletv1.TrashRecord
	// result is the copy. writers has a session for each of its shards, once it is being filled.
	result  *part
	writers []*client.Conn
	// tablets has the primaries and replicas of the targets.
	tablets []*topov1.Tablet
}

// withCopying plans the copy, and calls f unless something prevents it. It changes nothing itself.
func (s Service) withCopying(ctx context.Context, r relocation, f func(*copying) error) error {
	if r.hasBegun() {
		return r.refuse("its rows belong on other shards since a restore of it was interrupted")
	}
	if len(r.targets) == 0 {
		return r.refuse("no shard serves its rows")
	}
	c := &copying{
		relocation: r, service: s, result: new(part),
		readers: make([]*client.Conn, len(r.shards)), sources: make([]*tabletv1.TrashRecord, len(r.shards)),
	}
	defer func() { closeAll(slices.Concat(c.readers, c.writers)) }()
	if err := fanout.All(fanout.Shards, r.shards, func(i int, sh *shard) (err error) {
		if c.readers[i], err = c.dial(ctx, sh); err == nil {
			c.sources[i], err = r.readWholeRecord(ctx, c.readers[i])
		}
		// A destination has code and keys that a target would create without any check.
		hasDestination := func(t *tabletv1.KeptTable) bool { return t.Destination != nil }
		if slices.ContainsFunc(c.sources[i].GetTables(), hasDestination) {
			return r.refuse("shard %s has begun to restore it", sh.path())
		}
		return err
	}); err != nil {
		return err
	}
	for _, table := range r.tables() {
		if _, err := c.readDefinitions(ctx, table); err != nil {
			return err
		}
	}

	keyspace := r.first().GetDatabase().GetKeyspace()
	views, err := s.Topo.ReadShards(ctx, keyspace)
	if err != nil {
		return err
	}
	for _, name := range r.targets {
		view := views[name]
		if view == nil || view.Tablets[view.Shard.GetPrimary()] == nil {
			return errcode.New(errcode.NoPrimary, keyspace+"/"+name)
		}
		target := &shard{Shard: view.Shard, primary: view.Tablets[view.Shard.GetPrimary()]}
		c.result.shards = append(c.result.shards, target)
		c.tablets = slices.AppendSeq(c.tablets, maps.Values(view.Tablets))
	}
	// A lost control node may still be writing an earlier copy, and cannot reach one of a new name.
	c.result.records = r.planRecords(trash.CopyID(r.id(), rand.Text()[:8]), c.sources)
	if err := c.vouchForCode(ctx); err != nil {
		return err
	}
	return f(c)
}

func (r relocation) refuse(format string, args ...any) error {
	return errcode.New(errcode.DroppedUnavailable, r.id(), fmt.Sprintf(format, args...))
}

func (p *part) holdingDatabase() string {
	return trash.HoldingDatabase(p.first().GetId(), p.database())
}

// dial returns a session that the caller must close, if it is not nil.
func (c *copying) dial(ctx context.Context, sh *shard) (*client.Conn, error) {
	conn, err := shards.Dial(ctx, sh.primary, c.service.DBA) // no other account may use the trash
	if err != nil {
		return nil, fmt.Errorf("connect to shard %s: %w", sh.path(), err)
	}
	ddlnote.Hide(conn)
	return conn, conn.ExecAll(ctx, loader.PatientSessionSQL)
}

// keptRows is a table in the holding database of one source.
type keptRows struct {
	*move.Table
	conn *client.Conn
}

// readDefinitions returns the kept tables that together have each row of a table once. It refuses a
// table that INSERT statements would not reproduce.
func (c *copying) readDefinitions(ctx context.Context, name string) (kept []keptRows, _ error) {
	isDamaged := false
	for i, source := range c.sources {
		isDamaged = isDamaged || findTable(source, name).GetProblem() != ""
		if t := findTable(source, name); !t.GetHasRows() || isSequence(t) { // see copySequence
			continue
		}
		t, err := tabledef.LoadOne(ctx, c.readers[i], c.holdingDatabase(), name)
		if err != nil {
			return nil, err
		}
		if reason := whyUncopyable(c.now.doc, findTable(source, name)); reason != "" {
			return nil, c.refuse("its rows belong on other shards now, and %s", reason)
		}
		if len(kept) > 0 && !kept[0].SameSchema(t) {
			return nil, c.refuse("the shards had different definitions of table %s", name)
		}
		kept = append(kept, keptRows{t, c.readers[i]})
	}
	if isDamaged && len(kept) > 0 {
		return nil, c.refuse("some shards could not keep table %s", name)
	}
	if c.then.doc.Placement(name) == vschema.Reference {
		return kept[:min(1, len(kept))], nil
	}
	return kept, nil
}

// whyUncopyable says why the rows of a kept table cannot be copied to other shards, or returns "".
func whyUncopyable(doc *vschema.Document, t *tabletv1.KeptTable) string {
	if !t.GetHasRows() || isSequence(t) {
		return ""
	}
	def, err := ddl.ParseDefinition(string(t.GetDefinition()))
	ownRowEngines := []string{"innodb", "myisam", "aria"}
	hasOwnRows := err == nil && slices.Contains(ownRowEngines, strings.ToLower(def.Options.Value("ENGINE")))
	if !hasOwnRows || hasOption(t, "WITH SYSTEM VERSIONING") {
		return t.GetName() + " is not an ordinary table"
	}
	p := placementOf(doc, t.GetName())
	if p.vindexType == "" {
		return ""
	}
	v, _ := vindex.New(p.vindexType, p.vindexType, p.params, vindex.Options{}) // nil has neither type
	switch v.(type) {
	case vindex.Functional, vindex.MultiColumn:
		return ""
	}
	return "a lookup vindex places " + t.GetName()
}

// warnings describes the copy to the operator.
func (c *copying) warnings() []string {
	warnings := []string{fmt.Sprintf("the rows of %s were kept on %s, so the restore copies them to %s",
		c.database(), prose.List(c.then.shards, maxListed), prose.List(c.targets, maxListed))}
	if isSubset(c.then.shards, c.targets) && isSubset(c.targets, c.then.shards) {
		warnings[0] = "the placement of the rows of " + c.database() + " has changed, so the restore copies them"
	}
	return warnings
}

// checkRestore is the dry run of a restore whose part may need a relocation.
func (s Service) checkRestore(ctx context.Context, r restore) (warnings []string, _ error) {
	moved, err := s.planRelocation(ctx, r)
	if err != nil {
		return nil, err
	}
	if !moved.isNeeded() {
		return nil, s.prepare(ctx, r, true)
	}
	err = s.withCopying(ctx, moved, func(c *copying) error {
		warnings = c.warnings()
		r.part = c.result
		r.isPlanned = true
		return s.prepare(ctx, r, true)
	})
	return warnings, err
}

// plannedRecord returns RestoreTablesRequest.planned for the ith shard.
func (r restore) plannedRecord(i int) *tabletv1.TrashRecord {
	if !r.isPlanned {
		return nil
	}
	// For a table with rows, the agent would create a trial database that no stored record owns.
	record := proto.CloneOf(r.records[i])
	for _, t := range record.GetTables() {
		t.HasRows = new(false)
	}
	return record
}

// relocate replaces the part of r with a copy on today's shards, if that is needed. Afterward the
// part has no other copy, which a later restore could take for the whole.
func (s Service) relocate(ctx context.Context, r restore) error {
	if err := s.discard(ctx, r.superseded, false); err != nil {
		return err
	}
	r.superseded = nil
	moved, err := s.planRelocation(ctx, r)
	if err != nil || !moved.isNeeded() {
		return err
	}
	return s.withCopying(ctx, moved, func(c *copying) error {
		// The copy takes as long as its size needs, but the agents release it at the expiry.
		filling, cancel := context.WithDeadline(ctx, r.first().GetExpires().AsTime())
		defer cancel()
		if err := c.fill(filling); err != nil {
			cleaning, cancel := context.WithTimeout(context.WithoutCancel(ctx), readTimeout)
			defer cancel()
			_ = s.discard(cleaning, entry{c.result}, false) // otherwise the next attempt or the expiry does it
			return fmt.Errorf("copy the tables of %s to %s: %w", r.id(), prose.List(c.targets, maxListed), err)
		}
		original := *r.part
		*r.part = *c.result
		return s.discard(ctx, entry{&original}, false)
	})
}

func (c *copying) saveRecords(ctx context.Context, isComplete bool) error {
	return fanout.All(fanout.Shards, c.result.shards, func(i int, sh *shard) error {
		c.result.records[i].Complete = &isComplete
		_, err := c.service.Trash(sh.primary).SaveCopy(ctx,
			connect.NewRequest(&tabletv1.SaveCopyRequest{Record: c.result.records[i]}))
		return err
	})
}

// fill creates the copy, and marks it as complete once it has all rows.
func (c *copying) fill(ctx context.Context) error {
	if err := c.saveRecords(ctx, false); err != nil {
		return err
	}
	c.writers = make([]*client.Conn, len(c.targets))
	if err := fanout.All(fanout.Shards, c.result.shards, func(i int, sh *shard) (err error) {
		if c.writers[i], err = c.dial(ctx, sh); err != nil {
			return err
		}
		return movement.PrepareForCreate(ctx, c.writers[i], c.result.holdingDatabase())
	}); err != nil {
		return err
	}
	for _, t := range c.result.first().GetTables() {
		if isSequence(t) && t.GetHasRows() {
			if err := c.copySequence(ctx, t); err != nil {
				return fmt.Errorf("sequence %s: %w", t.GetName(), err)
			}
		}
	}
	var written, bytes atomic.Uint64
	watch := &pause.Watch{
		Tablets: func(context.Context) ([]*topov1.Tablet, error) { return c.tablets, nil },
		Agent:   c.service.Agents.Agent, IsTiny: func() bool { return bytes.Load() < throttle.TinyBytes },
	}
	l, err := loader.New(loader.Config{
		Keyspace: c.first().GetDatabase().GetKeyspace(), Shards: c.targets,
		Hold: func(ctx context.Context) bool { return watch.Reason(ctx) != "" },
		Rows: new(atomic.Uint64), Bytes: &bytes, Copies: &written,
		// A failover ends the attempt, because the new primary may lack some of the rows.
		Primary: func(_ context.Context, _, name string) (client.Config, error) {
			return shards.Login(c.result.shards[slices.Index(c.targets, name)].primary, c.service.DBA), nil
		},
	})
	if err != nil {
		return err
	}
	defer l.Close()
	for _, name := range c.tables() {
		if err := c.copyTable(ctx, l, name); err != nil {
			return fmt.Errorf("table %s: %w", name, err)
		}
	}
	if err := c.checkCount(ctx, written.Load()); err != nil {
		return err
	}
	return c.saveRecords(ctx, true)
}

// unseen starts the DDL of a copy, as it does the agents' own.
const unseen = marker.RelatedComment + "trash */ "

// copySequence gives each target a sequence that continues after the values of all sources.
func (c *copying) copySequence(ctx context.Context, t *tabletv1.KeptTable) error {
	name := value.Ident(t.GetName())
	kept := value.Ident(c.holdingDatabase()) + "." + name
	var statements []string
	for i, source := range c.sources {
		if !findTable(source, t.GetName()).GetHasRows() {
			continue
		}
		if len(statements) == 0 {
			var text string
			err := c.readers[i].EachRow(ctx, "SHOW CREATE SEQUENCE "+kept, func(row []string) { text = row[1] })
			if err != nil {
				return err
			}
			// A source must not be able to run other SQL on the targets.
			if err := ddl.CheckSequence(text, t.GetName()); err != nil {
				return err
			}
			statements = append(statements, unseen+text)
		}
		var next, cycles string
		read := func(row []string) { next, cycles = row[0], row[1] }
		err := c.readers[i].EachRow(ctx, "SELECT next_not_cached_value, cycle_count FROM "+kept, read)
		if err != nil {
			return err
		}
		if !value.IsScalar([]byte(next + " " + cycles)) {
			return fmt.Errorf("its source reports the state %.40q, %.40q, which are no numbers", next, cycles)
		}
		// SETVAL never moves a sequence backward.
		statements = append(statements, fmt.Sprintf("DO SETVAL(%s, %s, 0, %s)", name, next, cycles))
	}
	return fanout.All(fanout.Shards, c.writers, func(_ int, conn *client.Conn) error {
		return execAll(ctx, conn, statements...)
	})
}

func (c *copying) copyTable(ctx context.Context, l *loader.Loader, name string) error {
	kept, err := c.readDefinitions(ctx, name)
	if err != nil || len(kept) == 0 {
		return err
	}
	text, err := tabledef.ReadDefinition(ctx, kept[0].conn, c.holdingDatabase(), name)
	if err != nil {
		return err
	}
	def, err := ddl.ParseDefinition(text)
	if err != nil {
		return err
	}
	to := kept[0].WithName(c.result.holdingDatabase(), name)
	options := def.WithoutPartitioning()
	partitioning := text[len(options):]
	// The rows with the highest values may have been deleted, or have been on another source.
	var counter uint64
	for _, source := range c.sources {
		counter = max(counter, counterOf(findTable(source, name)))
	}
	if counter > def.Counter() {
		// The last such option counts. A separate ALTER TABLE would round the default of a FLOAT.
		options += fmt.Sprint(" AUTO_INCREMENT=", counter)
	}
	statements := []string{unseen + text[:def.Name.Start] + to.String() + options[def.Name.End:] + partitioning}
	err = fanout.All(fanout.Shards, c.writers,
		func(_ int, conn *client.Conn) error { return execAll(ctx, conn, statements...) })
	if err != nil {
		return err
	}
	route := loader.Route(c.now.doc, name, c.now.home, c.targets)
	for _, from := range kept {
		if err := l.Copy(ctx, from.conn, from.Table, to, route); err != nil {
			return err
		}
	}
	return nil
}

// checkCount confirms that the targets have all rows, because the original is discarded next.
func (c *copying) checkCount(ctx context.Context, written uint64) error {
	var found atomic.Uint64
	err := fanout.All(fanout.Shards, c.writers, func(_ int, conn *client.Conn) error {
		for _, t := range c.result.first().GetTables() {
			if !t.GetHasRows() || isSequence(t) {
				continue
			}
			_, rows, err := conn.QueryAll(ctx, "SELECT COUNT(*) FROM "+value.Ident(t.GetName()))
			if err != nil {
				return err
			}
			n, err := strconv.ParseUint(rows[0][0].String(), 10, 64)
			if err != nil {
				return err
			}
			found.Add(n)
		}
		return nil
	})
	if err == nil && found.Load() != written {
		return fmt.Errorf("%d rows were written, but the shards have %d", written, found.Load())
	}
	return err
}
