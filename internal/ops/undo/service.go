// Package undo serves "pelorus undo". It finds a transaction's parts in the primaries' binlogs, and
// writes the rows back in one transaction of a gateway. That is atomic and can be repeated, so it
// needs no workflow. It also lists the entries of the trash and the revertible migrations,
// and passes their IDs on. See docs/design/undo.md.
package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxImageBytes limits the memory of one undo.
	maxImageBytes = 1 << 30
	// changeBytes estimates the memory of a row beside its images.
	changeBytes                = 250
	defaultShown, maxShownRows = 10, 10_000
	// maxAttempts applies if clients make the undo lose a deadlock.
	maxAttempts = 4
)

// Deps holds what a Service needs.
type Deps struct {
	Movement   movement.Deps
	Agent      func(*topov1.Tablet) undov1connect.AgentUndoServiceClient
	Gateways   *insight.Cluster
	Schemas    schema.Client
	Trash      controlv1connect.TrashServiceHandler
	Migrations controlv1connect.MigrationServiceHandler
	Workflows  *run.Runner
}

// Service implements UndoService.
type Service struct {
	Deps
	// turn admits one undo at a time, which bounds the memory.
	turn chan struct{}
}

// NewService creates a Service.
func NewService(d Deps) *Service { return &Service{Deps: d, turn: make(chan struct{}, 1)} }

// refusal is a reason why a transaction cannot be undone as requested.
type refusal string

func (r refusal) Error() string { return string(r) }

func refusef(format string, args ...any) error { return refusal(fmt.Sprintf(format, args...)) }

// Undo implements the API.
func (s *Service) Undo(
	ctx context.Context, request *connect.Request[undov1.UndoRequest],
) (*connect.Response[undov1.UndoResponse], error) {
	req := request.Msg
	id, err := undo.ParseID(req.GetId())
	// The IDs of transactions and of workflows have a dot, and can start with any name.
	hasDot := strings.Contains(req.GetId(), ".")
	switch {
	case !hasDot && strings.HasPrefix(req.GetId(), trash.IDPrefix):
		return s.restore(ctx, req)
	case !hasDot:
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	case req.GetInto() != "":
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("only a DROP or a TRUNCATE can be undone under another name"))
	case err != nil:
		return s.revert(ctx, req)
	}
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	c := s.newCluster()
	c.committed = id.Time
	parts, err := c.locate(ctx, id)
	if err != nil {
		return nil, err
	}
	res := &undov1.UndoResponse{Transaction: c.describe(id.Database, parts)}
	err = s.reverse(ctx, c, parts, req, res)
	if reason, refused := errors.AsType[refusal](err); refused {
		res.Refusal = new(strings.ToValidUTF8(string(reason), "?"))
	} else if err != nil {
		return nil, fmt.Errorf("undo transaction %s: %w; --dry-run shows whether the rows are restored", id, err)
	}
	return connect.NewResponse(res), nil
}

// reverse fills res, and unless req is a dry run, restores the rows.
func (s *Service) reverse(
	ctx context.Context, c *cluster, parts undo.Parts, req *undov1.UndoRequest, res *undov1.UndoResponse,
) error {
	tables, unrecorded, err := c.readImages(ctx, parts)
	checkNames := func(context.Context) error { return nil }
	if err == nil && !req.GetByName() {
		checkNames, err = s.guardNames(ctx, c, parts, tables)
	}
	if err != nil {
		return err
	}
	changes, err := s.Movement.Topo.SchemaChanges(ctx)
	if err != nil {
		return err
	}
	var notes []string
	incomplete := checkRevertWindows(tables, changes, func(change *migrationv1.SchemaChange) (bool, []string) {
		keeps, harmless := s.mayKeepOriginals(ctx, change)
		// Overwriting also inserts the updated rows that have been deleted since.
		if req.GetOnConflict() == undov1.OnConflict_ON_CONFLICT_OVERWRITE {
			harmless = nil
		}
		return keeps, harmless
	})
	if len(unrecorded) > 0 {
		lost := "a foreign key may have changed rows of " + prose.List(unrecorded, 5) + " that were not recorded"
		if req.GetWithoutCascades() {
			notes = append(notes, lost)
		} else {
			incomplete = refusef("%s; restore those tables from a backup, and add --without-cascades", lost)
		}
	}
	for attempt := 1; ; attempt++ {
		r := &reversal{
			tables: tables, onConflict: req.GetOnConflict(), dryRun: req.GetDryRun() || incomplete != nil,
			shown:       min(cmp.Or(int(req.GetShownRows()), defaultShown), maxShownRows),
			keptChanges: req.GetKeepTriggerChanges(), catalogs: c.newCatalogs(), checkNames: checkNames,
		}
		if r.session, err = openSession(ctx, s.Gateways, req.GetId()); err != nil {
			return err
		}
		err = r.run(ctx)
		r.session.close(ctx)
		if errno.Is(err, errno.Deadlock) && attempt < maxAttempts {
			continue
		}
		res.Tables = r.reports
		res.Notes = slices.Concat(notes, r.notes)
		return cmp.Or(incomplete, err)
	}
}

// mayKeepOriginals is shadow.KeepsOriginals, and is true if the shard cannot tell.
func (s *Service) mayKeepOriginals(ctx context.Context, change *migrationv1.SchemaChange) (bool, []string) {
	p, err := shards.FindPrimary(ctx, s.Movement.Topo, change.GetKeyspace(), cmp.Or(change.GetShards()...))
	if err != nil {
		return true, nil
	}
	conn, err := shards.Dial(ctx, p.Tablet, s.Movement.Login)
	if err != nil {
		return true, nil
	}
	defer conn.Close()
	keeps, harmless, err := shadow.KeepsOriginals(ctx, conn, shadow.Change{SchemaChange: change})
	return keeps || err != nil, harmless
}

// checkRevertWindows refuses the undo of a transaction that may have removed original values from
// the other table of a migration, because the undo does not write that table. It sets hasOriginals.
func checkRevertWindows(
	tables []*table, changes []*migrationv1.SchemaChange,
	keepsOriginals func(*migrationv1.SchemaChange) (keeps bool, harmless []string),
) error {
	for _, change := range changes {
		database := cmp.Or(change.GetDatabaseName(), change.GetKeyspace())
		isChanged := func(t *table) bool { return t.database == database && t.name == change.GetTable() }
		i := slices.IndexFunc(tables, isChanged)
		if hasSwitched := change.GetGeneration() > 1; !hasSwitched || i < 0 {
			continue
		}
		keeps, harmless := keepsOriginals(change)
		t := tables[i]
		t.hasOriginals = t.hasOriginals || keeps
		if !keeps || t.onlyInsertsOrUpdates(harmless) {
			continue
		}
		step, columns := "a revert of", "dropped"
		if isReverted := (shadow.Change{SchemaChange: change}).Forward(); isReverted {
			step, columns = "another switch-traffic of the reverted", "added"
		}
		return refusef("%s migration %s would not give the restored rows of %s their earlier values of %s or "+
			"converted columns; first end its revert window with `pelorus workflow complete %[2]s --wait`",
			step, change.GetWorkflow(), t, columns)
	}
	return nil
}

// onlyInsertsOrUpdates reports whether the transaction has done no more to t than insert rows and
// update some columns.
func (t *table) onlyInsertsOrUpdates(columns []string) bool {
	for _, change := range t.Changes {
		if change.Before == nil {
			continue
		}
		if change.After == nil || change.MayBeTwoRows {
			return false
		}
		before, after := decode(change.Before), decode(change.After)
		for i, c := range t.Columns {
			if !before[i].Equal(after[i]) && !slices.Contains(columns, c.GetName()) {
				return false
			}
		}
	}
	return true
}

// cluster caches the topology for one request.
type cluster struct {
	Deps
	// names maps a keyspace to its databases, by their names on the servers.
	names     map[string]map[string]string
	docs      map[string]*vschema.Document
	databases map[string]*topo.ResolvedDatabase
	// shards has the records of all shards of those keyspaces, by "keyspace/shard".
	shards map[string]*topov1.Shard
	// committed is the time in the ID of the transaction that is being undone.
	committed time.Time
}

func (s *Service) newCluster() *cluster {
	return &cluster{
		Deps: s.Deps, names: map[string]map[string]string{}, docs: map[string]*vschema.Document{},
		databases: map[string]*topo.ResolvedDatabase{}, shards: map[string]*topov1.Shard{},
	}
}

// load reads the databases of the keyspace of a shard, which is "keyspace/shard".
func (c *cluster) load(ctx context.Context, shard string) error {
	keyspace, _, _ := strings.Cut(shard, "/")
	if c.names[keyspace] != nil {
		return nil
	}
	databases, err := c.Movement.Topo.ResolveDatabases(ctx, keyspace)
	if err != nil {
		return err
	}
	records, err := c.Movement.Topo.Shards(ctx, keyspace)
	if err != nil {
		return err
	}
	for _, record := range records {
		c.shards[keyspace+"/"+record.GetName()] = record
	}
	names := map[string]string{}
	for _, resolved := range databases {
		db, err := movement.NewDatabase(resolved)
		if err != nil {
			return err
		}
		names[db.DBName] = db.Name
		c.docs[db.Name] = db.Doc
		c.databases[db.Name] = resolved
	}
	c.names[keyspace] = names
	return nil
}

// agentOf returns the agent of a shard's primary, and the databases that load has read for it.
func (c *cluster) agentOf(
	ctx context.Context, shard string,
) (undov1connect.AgentUndoServiceClient, map[string]string, error) {
	keyspace, name, _ := strings.Cut(shard, "/")
	p, err := shards.FindPrimary(ctx, c.Movement.Topo, keyspace, name)
	if err != nil {
		return nil, nil, err
	}
	return c.Agent(p.Tablet), c.names[keyspace], nil
}

// shardsOf returns the shards that may have served a database at some moment since a time.
func (c *cluster) shardsOf(ctx context.Context, database string, since time.Time) (shards []string, _ error) {
	db, err := c.Movement.Topo.Database(ctx, database)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	if err != nil {
		return nil, err
	}
	all, err := c.Movement.Topo.Shards(ctx, db.Keyspace)
	if err != nil {
		return nil, err
	}
	isSince := func(t *timestamppb.Timestamp) bool { return t != nil && t.AsTime().After(since.Add(-maxClockSkew)) }
	for _, shard := range all {
		hasServed := shard.GetServing() || isSince(shard.GetServedUntil())
		mayHaveHadDatabase := db.BelongsOn(shard.GetName()) || isSince(db.Record.GetMovedAt())
		if hasServed && mayHaveHadDatabase {
			shards = append(shards, db.Keyspace+"/"+shard.GetName())
		}
	}
	if len(shards) == 0 {
		return nil, errcode.Refused("keyspace %s has no serving shards", db.Keyspace)
	}
	return shards, c.load(ctx, db.Keyspace)
}

// definedOn returns ReadPartRequest.defined_on for the part of a shard. The shard gets the password
// of each successor, so a successor is a shard into which the database has been streamed from it.
func (c *cluster) definedOn(shard string, part *undov1.Part) map[string]string {
	elsewhere := map[string]string{}
	for _, count := range part.GetTables() {
		db := c.databases[count.GetDatabase()]
		if db == nil || isServedBy(db, shard) {
			continue
		}
		if successor := c.successorOf(db, shard); successor != "" {
			elsewhere[db.DBName] = successor
		}
	}
	return elsewhere
}

func isServedBy(db *topo.ResolvedDatabase, shard string) bool {
	return slices.ContainsFunc(db.Shards, func(s *topov1.Shard) bool { return db.Keyspace+"/"+s.GetName() == shard })
}

// successorOf returns the shard that now has the definitions of a database, in place of a former
// shard of it. Both are "keyspace/shard". It returns "" if the topology does not show that the
// shard may have had the database when the transaction committed.
func (c *cluster) successorOf(db *topo.ResolvedDatabase, shard string) (successor string) {
	keyspace, name, _ := strings.Cut(shard, "/")
	keys, err := vindex.ParseShardName(name)
	if err != nil || keyspace != db.Keyspace {
		return ""
	}
	record, movedAt := c.shards[shard], db.Record.GetMovedAt().AsTime()
	earliest := c.committed.Add(-maxClockSkew)
	wasReplaced := record.GetServedUntil().AsTime().After(earliest)
	sawMove := movedAt.After(earliest) && record.GetCreatedAt().AsTime().Before(movedAt.Add(maxClockSkew))
	wasFormerHome := sawMove && slices.ContainsFunc(db.Record.GetFormerHomes(), keys.Contains)
	wasHome := wasFormerHome || wasReplaced && keys.Contains(db.Home())
	wasAmongAll := wasReplaced && db.IsOnEveryShard()
	for _, s := range db.Shards {
		present, err := vindex.ParseShardName(s.GetName())
		switch {
		case wasHome && db.IsHome(s.GetName()):
			return db.Keyspace + "/" + s.GetName()
		case err == nil && wasAmongAll && present.Intersects(keys):
			successor = db.Keyspace + "/" + s.GetName()
		}
	}
	return successor
}

func (c *cluster) roleOf(database, table string) undo.Role {
	entry := vschema.TableDoc{}
	if doc := c.docs[database]; doc != nil {
		entry = doc.Tables[table]
	}
	switch {
	case entry.Type == vschema.TypeSequence, entry.Source != "", c.isOwnedLookup(database, table):
		return undo.Derived
	case entry.Type == vschema.TypeReference:
		return undo.Replicated
	}
	return undo.Ordinary
}

func (c *cluster) isOwnedLookup(database, table string) bool {
	for owner, doc := range c.docs {
		for _, v := range doc.Vindexes {
			named := strings.ReplaceAll(v.Params["table"], "`", "")
			isThis := named == database+"."+table || owner == database && named == table
			if isThis && v.Owner != "" {
				return true
			}
		}
	}
	return false
}

func (c *cluster) describe(database string, parts undo.Parts) *undov1.Transaction {
	out := parts.Describe(c.roleOf)
	id := undo.ID{Database: database, Time: parts.Committed(), Key: parts[out.Shards[0]].GetKey()}
	out.Id = new(id.String())
	out.Committed = timestamppb.New(id.Time)
	return out
}

// readImages returns the net changes of each table, and the tables that may lack cascaded rows.
func (c *cluster) readImages(ctx context.Context, parts undo.Parts) (tables []*table, unrecorded []string, _ error) {
	shards := parts.Shards()
	budget := newImageBudget()
	read := make([]*undov1.ReadPartResponse, len(shards))
	errs := fanout.Errors(fanout.Shards, shards, func(i int, _ string) (err error) {
		read[i], err = c.readPart(ctx, shards[i], parts[shards[i]], budget)
		return err
	})
	byName := map[[2]string]*table{}
	for i, shard := range shards {
		if errs[i] != nil {
			return nil, nil, fmt.Errorf("read the rows of %s: %w", shard, errs[i])
		}
		keyspace, _, _ := strings.Cut(shard, "/")
		unrecorded = append(unrecorded, read[i].GetUnrecorded()...)
		for _, images := range read[i].GetImages() {
			database := c.names[keyspace][images.GetDatabase()]
			role := c.roleOf(database, images.GetTable())
			if database == "" || role == undo.Derived {
				continue
			}
			if db := c.databases[database]; !isServedBy(db, shard) && c.successorOf(db, shard) == "" {
				return nil, nil, refusef("shard %s reports rows of database %s, but is not known to have had it",
					shard, database)
			}
			name := [2]string{database, images.GetTable()}
			t := byName[name]
			if t == nil {
				sharding := movement.PrimaryVindex(c.docs[database], images.GetTable()).GetColumns()
				t = &table{
					Table: undo.NewTable(images.GetColumns(), sharding), database: database, name: images.GetTable(),
					shard: shard,
				}
				byName[name] = t
				tables = append(tables, t)
			}
			if err := t.Add(images); err != nil {
				return nil, nil, refusef("table %s: %v", t, err)
			}
		}
		for _, t := range tables {
			if err := t.EndPart(); err != nil {
				return nil, nil, refusef("table %s: %v", t, err)
			}
		}
	}
	slices.Sort(unrecorded)
	return tables, slices.Compact(unrecorded), nil
}
