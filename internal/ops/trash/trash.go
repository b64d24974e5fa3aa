// Package trash coordinates the trash of all shards. It has agents keep the tables of a statement,
// joins their records into entries, and restores or purges those. See docs/design/trash.md.
package trash

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// readTimeout limits the request for one shard's records.
	readTimeout = 5 * time.Second
	// maxListed limits the shards or tables that a message names.
	maxListed = 5
)

// Service implements TrashService. It is safe for concurrent use.
type Service struct {
	schema.Client
	Trash func(*topov1.Tablet) tabletv1connect.AgentTrashServiceClient
	// ApplyVSchema is the method of the API, with its checks and its fence.
	ApplyVSchema func(context.Context, *controlv1.ApplyVSchemaRequest) error
	// Workflows runs the restores, and must have this Service among its kinds.
	Workflows *run.Runner
}

// shard is a shard of any keyspace, serving or not.
type shard struct {
	*topov1.Shard
	// primary is nil if the shard has none.
	primary *topov1.Tablet
	records []*tabletv1.TrashRecord
	// err is why its records are unknown.
	err error
}

func (s *shard) path() string { return s.GetKeyspace() + "/" + s.GetName() }

// read asks all primaries for their records, or for those with an ID. An entry can have parts in
// several keyspaces, and the topology no longer knows where a dropped database was.
func (s Service) read(ctx context.Context, id string) (shards []*shard, _ error) {
	keyspaces, err := s.Topo.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	for _, keyspace := range keyspaces {
		views, err := s.Topo.ReadShards(ctx, keyspace)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.SortedFunc(maps.Keys(views), topo.CompareShards) {
			if view := views[name]; view.Shard.GetTerm() > 0 {
				shards = append(shards, &shard{Shard: view.Shard, primary: view.Tablets[view.Shard.GetPrimary()]})
			}
		}
	}
	return shards, s.readRecords(ctx, shards, id)
}

// readRecords sets the records or the error of each shard.
func (s Service) readRecords(ctx context.Context, shards []*shard, id string) error {
	return fanout.All(fanout.Shards, shards, func(_ int, sh *shard) error {
		if sh.primary == nil {
			sh.err = errcode.New(errcode.NoPrimary, sh.path())
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		resp, err := s.Trash(sh.primary).ReadTrash(ctx, connect.NewRequest(&tabletv1.ReadTrashRequest{Id: &id}))
		if sh.err = err; err == nil {
			// A keyspace that was restored from the backup of another has copies of its records.
			sh.records = slices.DeleteFunc(resp.Msg.GetRecords(), func(r *tabletv1.TrashRecord) bool {
				return r.GetDatabase().GetKeyspace() != sh.GetKeyspace()
			})
		}
		return nil
	})
}

// part is what an entry has taken from one database.
type part struct {
	// shards have the records, in the same order. Neither is empty.
	shards  []*shard
	records []*tabletv1.TrashRecord
	// superseded has what an interrupted relocation has left: the original, or unfinished copies.
	superseded []*part
}

func (p *part) id() string { return trash.EntryID(p.first().GetId()) }

// first returns a record for the fields that all shards have alike.
func (p *part) first() *tabletv1.TrashRecord { return p.records[0] }

func (p *part) database() string { return p.first().GetDatabase().GetName() }

// tables returns the sorted names of the tables.
func (p *part) tables() (names []string) {
	for _, r := range p.records {
		for _, t := range r.GetTables() {
			names = append(names, t.GetName())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// entry has the parts of one statement. That of its own database comes first, if any shard has it.
type entry []*part

// join groups the records of shards by the IDs of their entries.
func join(shards []*shard) map[string]entry {
	var parts []*part
	byKey := map[[2]string]*part{}
	for _, sh := range shards {
		for _, r := range sh.records {
			key := [2]string{r.GetId(), r.GetDatabase().GetName()}
			if byKey[key] == nil {
				byKey[key] = new(part)
				parts = append(parts, byKey[key])
			}
			byKey[key].shards = append(byKey[key].shards, sh)
			byKey[key].records = append(byKey[key].records, r)
		}
	}
	entries := map[string]entry{}
	for _, p := range parts {
		e := entries[p.id()]
		i := slices.IndexFunc(e, func(other *part) bool { return other.database() == p.database() })
		switch {
		case i >= 0 && p.rank(shards) > e[i].rank(shards):
			p.superseded = []*part{e[i]}
			e[i] = p
		case i >= 0:
			e[i].superseded = append(e[i].superseded, p)
		case slices.Index(p.first().GetDatabases(), p.database()) == 0:
			e = slices.Insert(e, 0, p)
		default:
			e = append(e, p)
		}
		entries[p.id()] = e
	}
	return entries
}

// rank orders a part and its copies, of which the highest counts.
func (p *part) rank(all []*shard) int {
	switch {
	case p.hasBegun():
		return 3
	case p.obstacle(all) == "":
		return 2
	case !p.isUnfinishedCopy():
		return 1
	}
	return 0
}

// hasBegun reports whether a restore may have taken tables out of the part.
func (p *part) hasBegun() bool {
	return entry{p}.anyTable(func(t *tabletv1.KeptTable) bool { return t.Destination != nil })
}

func (p *part) isUnfinishedCopy() bool {
	isUnfinished := func(r *tabletv1.TrashRecord) bool { return !r.GetComplete() }
	return p.id() != p.first().GetId() && slices.ContainsFunc(p.records, isUnfinished)
}

// anyTable reports whether a table of the entry satisfies is on any shard.
func (e entry) anyTable(is func(*tabletv1.KeptTable) bool) bool {
	for _, p := range e {
		for _, r := range p.records {
			if slices.ContainsFunc(r.GetTables(), is) {
				return true
			}
		}
	}
	return false
}

// obstacle returns why the entry cannot be restored, or "". all lists the cluster's shards.
func (e entry) obstacle(all []*shard) string {
	for _, database := range e[0].first().GetDatabases() {
		if !slices.ContainsFunc(e, func(p *part) bool { return p.database() == database }) {
			return "no shard reports its part in database " + database
		}
	}
	for _, p := range e {
		if obstacle := p.obstacle(all); obstacle != "" {
			return obstacle
		}
	}
	return ""
}

func (p *part) obstacle(all []*shard) string {
	if p.isUnfinishedCopy() {
		return "only an unfinished copy of it is left"
	}
	for _, name := range p.first().GetShards() {
		path := p.first().GetDatabase().GetKeyspace() + "/" + name
		i := slices.IndexFunc(all, func(sh *shard) bool { return sh.path() == path })
		switch {
		case i < 0:
			return "shard " + path + " has been deleted"
		case all[i].err != nil:
			return "shard " + path + " does not answer"
		case !slices.Contains(p.shards, all[i]):
			return "shard " + path + " has released its part"
		}
	}
	return ""
}

func (e entry) describe(all []*shard) *controlv1.Dropped {
	r := e[0].first()
	d := &controlv1.Dropped{
		Id: new(e[0].id()), Kind: r.Kind, Database: r.Database.Name, Keyspace: r.Database.Keyspace,
		Tables: e[0].tables(), Rows: new(uint64),
		Statement: r.Statement, User: r.User, Time: r.Time, Expires: r.Expires, Shards: r.Shards, Bytes: new(uint64),
	}
	for _, p := range e {
		for _, r := range p.records {
			for _, t := range r.GetTables() {
				*d.Bytes += t.GetBytes()
				*d.Rows += t.GetRows()
			}
		}
	}
	if obstacle := e.obstacle(all); obstacle != "" {
		d.Obstacle = &obstacle
	}
	return d
}

// unanswered returns a message that names the shards whose records are unknown, or "".
func unanswered(shards []*shard) string {
	var paths []string
	var cause error
	for _, sh := range shards {
		if sh.err != nil {
			paths = append(paths, sh.path())
			cause = cmp.Or(cause, sh.err)
		}
	}
	if cause == nil {
		return ""
	}
	return fmt.Sprintf("the trash of %s could not be read: %v", prose.List(paths, maxListed), cause)
}

// ListDropped implements the API.
func (s Service) ListDropped(
	ctx context.Context, req *connect.Request[controlv1.ListDroppedRequest],
) (*connect.Response[controlv1.ListDroppedResponse], error) {
	shards, err := s.read(ctx, "")
	if err != nil {
		return nil, err
	}
	resp := new(controlv1.ListDroppedResponse)
	if message := unanswered(shards); message != "" {
		resp.Warnings = []string{message}
	}
	wanted := req.Msg.GetDatabase()
	for _, e := range join(shards) {
		isWanted := wanted == "" || slices.Contains(e[0].first().GetDatabases(), wanted)
		// The shards of a database do not know whether the others have rows.
		if isWanted && e.anyTable((*tabletv1.KeptTable).GetHasRows) {
			resp.Entries = append(resp.Entries, e.describe(shards))
		}
	}
	slices.SortFunc(resp.Entries, func(a, b *controlv1.Dropped) int {
		return cmp.Or(b.GetTime().AsTime().Compare(a.GetTime().AsTime()), strings.Compare(a.GetId(), b.GetId()))
	})
	return connect.NewResponse(resp), nil
}

// find returns an entry and all shards. It fails with errcode.NoSuchDropped only if all shards
// that serve or have served have answered.
func (s Service) find(ctx context.Context, id string) (entry, []*shard, error) {
	shards, err := s.read(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	if e := join(shards)[id]; e != nil {
		return e, shards, nil
	}
	serving := slices.DeleteFunc(shards, func(sh *shard) bool { return !sh.GetServing() && sh.ServedUntil == nil })
	if message := unanswered(serving); message != "" {
		return nil, nil, errcode.New(errcode.DroppedUnavailable, id, message)
	}
	return nil, nil, errcode.New(errcode.NoSuchDropped, id)
}

// PurgeDropped implements the API. A shard that does not answer keeps its part until that expires.
func (s Service) PurgeDropped(
	ctx context.Context, req *connect.Request[controlv1.PurgeDroppedRequest],
) (*connect.Response[controlv1.PurgeDroppedResponse], error) {
	e, shards, err := s.find(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	if err := s.discard(ctx, e, false); err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.PurgeDroppedResponse{Entry: e.describe(shards)}), nil
}

func (s Service) discard(ctx context.Context, e entry, onlyRestored bool) error {
	return fanout.All(fanout.Shards, e, func(_ int, p *part) error {
		if err := s.discard(ctx, p.superseded, false); err != nil {
			return err
		}
		return fanout.All(fanout.Shards, p.shards, func(_ int, sh *shard) error {
			_, err := s.Trash(sh.primary).DiscardTrash(ctx, connect.NewRequest(&tabletv1.DiscardTrashRequest{
				Id: p.first().Id, Database: new(p.database()), OnlyRestored: &onlyRestored,
			}))
			return err
		})
	})
}
