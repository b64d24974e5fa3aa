package schema

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// maxStatements limits the number of statements in a schema change.
const maxStatements = 1000

// Apply runs statements on the primaries of a database, after it has checked what it can. The
// response has the outcome on each shard. An error means that this attempt has run no statement. If
// a call with a request ID is repeated, it skips the statements that have run, and waits for the
// one that is running.
//
// A DDL statement changes all shards or none. Shards succeed or fail independently if the request
// is direct or names shards.
func (c Client) Apply(
	ctx context.Context, d *topo.Database, m *controlv1.ApplySchemaRequest,
) (*controlv1.ApplySchemaResponse, error) {
	name := m.GetDatabase()
	// The servers keep a dropped first database, so its tables would appear in its successor.
	if d.IsDropped() {
		return nil, errcode.New(errcode.NoSuchDatabase, name)
	}
	statements, err := splitStatements(m.GetSql())
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	for i, sql := range statements {
		statements[i] = ddl.RewriteGlobal(sql, parse.Mode{MariaDB: true})
	}
	primaries, err := shards.Primaries(ctx, c.Topo, name, m.GetShards())
	if err != nil {
		return nil, err
	}
	if err := c.checkWritable(ctx, name, primaries); err != nil {
		return nil, err
	}
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	db := vschemas.Database(name)
	// An operator names shards to repair a schema that differs between them. The checks assume one
	// schema for the whole keyspace.
	isRepair := len(m.GetShards()) > 0
	needsJournal := !isRepair && db != nil
	hasAccounts := c.DBA.User != "" && c.App.User != ""
	usesJournal := needsJournal && hasAccounts
	if isRepair || usesJournal {
		err = checkIndexSyntax(statements)
	} else {
		err = c.checkDDL(ctx, vschemas, name, statements)
	}
	if err != nil {
		return nil, err
	}
	for _, text := range statements {
		// The mode can be MariaDB's on both flavors: MySQL would refuse the same statements.
		mode := parse.Mode{MariaDB: true}
		stmt, _ := parse.Parse([]byte(text), mode) // the servers report syntax errors
		if err := cmp.Or(ddl.CheckReplicable(stmt), ddl.CheckReplicableCode([]byte(text), mode)); err != nil {
			return nil, err
		}
		// Without the journal, the servers would skip a clause in a comment, and leave the table
		// unplaced. A repair changes only definitions, so it may use the text of SHOW CREATE TABLE.
		x := ddl.Of(stmt)
		hasShardBy := x != nil && x.ShardBy != nil
		if hasShardBy && needsJournal && !usesJournal {
			return nil, errcode.Refused("SHARD BY needs a control node that was started with --credentials")
		}
	}

	call := request.From(ctx)
	// Even a call that cannot be repeated gets an ID, for which the agents let a statement finish
	// after the caller has left.
	call.ID = cmp.Or(call.ID, request.NewID())
	b := &batch{Client: c, call: call, database: d.DBName, statements: slices.Clone(statements)}
	if b.authors, err = c.findAuthors(ctx, d, b.statements); err != nil {
		return nil, err
	}
	b.setPrimaries(primaries)
	resp := &controlv1.ApplySchemaResponse{Statements: statements, Complete: new(false)}
	if needsJournal && !usesJournal && db.Sharded {
		resp.Warnings = []string{"this control node has no --credentials, so each shard runs the statements by itself"}
	}
	s := &script{
		cluster: cluster{c}, batch: b, db: d, vschemas: vschemas, catalogs: catalogs{Client: c, only: m.GetShards()},
		usesJournal: usesJournal, isRepair: isRepair, isDirect: m.GetDirect(), allowsBlocking: m.GetAllowBlocking(),
	}
	if err := s.prepare(ctx); err != nil {
		return nil, err
	}
	if !m.GetDryRun() {
		s.apply(ctx, resp)
	}
	return resp, nil
}

// checkWritable checks before the first statement that every primary accepts writes. This avoids
// partial schema changes with a foreseeable cause.
func (c Client) checkWritable(ctx context.Context, keyspace string, primaries []shards.Primary) error {
	errs := make([]error, len(primaries))
	fanout.Do(len(primaries), primaries, func(i int, p shards.Primary) {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()
		path := keyspace + "/" + p.Shard
		resp, err := c.Agents.Agent(p.Tablet).GetFullStatus(ctx,
			connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		if err != nil {
			errs[i] = errcode.Wrap(errcode.EvidenceMissing, err, "whether the primary of "+path+" accepts writes")
			return
		}
		server := resp.Msg.GetStatus().GetServer()
		switch {
		case server == nil || server.Responding == nil || server.ReadOnly == nil:
			errs[i] = errcode.New(errcode.EvidenceMissing, "whether the primary of "+path+" accepts writes")
		case !server.GetResponding() || server.GetReadOnly():
			errs[i] = errcode.Refused("primary %s of %s does not accept writes", p.Tablet.GetAlias(), path)
		}
	})
	return errors.Join(errs...)
}

// batch is the statements of one call of Apply, and their progress on each primary.
type batch struct {
	Client
	call       request.Call
	database   string
	primaries  []shards.Primary
	statements []string
	results    []*controlv1.ShardSchemaResult // in the order of primaries
	// authors says which statements run as a user.
	authors authors
	// lockName and lock are those of the running statement; see runRegistered.
	lockName string
	lock     *topo.Lock
}

// setPrimaries starts new results.
func (b *batch) setPrimaries(primaries []shards.Primary) {
	b.primaries = primaries
	b.results = nil
	for _, p := range primaries {
		b.results = append(b.results, &controlv1.ShardSchemaResult{
			Shard: &p.Shard, Tablet: p.Tablet.Alias, StatementsDone: proto.Uint32(0),
		})
	}
}

// run has the agents run the statement with an index, on each primary that has not failed. If
// onlyOn is not "", all shards but that one skip the statement. The outcomes are in b.results.
func (b *batch) run(ctx context.Context, index int, onlyOn string) {
	author, err := b.authorOf(ctx, b.authors, index)
	if err != nil {
		b.stop(err)
		return
	}
	execute := &tabletv1.ExecuteSqlRequest{Sql: &b.statements[index], Database: &b.database, AsOwner: new(true)}
	if author != nil {
		account, err := b.accountOf(ctx, author, b.authors.db.Keyspace)
		if err != nil {
			b.stop(err)
			return
		}
		execute.Account = &account.Name
		execute.AccountVersion = new(account.Version())
	}
	fanout.Do(fanout.Shards, b.primaries, func(i int, p shards.Primary) {
		out := b.results[i]
		if out.Error != nil {
			return
		}
		req := connect.NewRequest(proto.CloneOf(execute))
		skips := onlyOn != "" && onlyOn != p.Shard
		// Later statements can make a repeated call choose more shards for this one. An agent that
		// remembers other SQL under its ID then refuses to run it out of order.
		if skips {
			req.Msg = &tabletv1.ExecuteSqlRequest{Sql: new("DO 0")}
		}
		b.call.Part(index).SetHeaders(req.Header())
		req.Header().Set(gatewayfence.LockHeader, b.lockName)
		_, err := b.Agents.Agent(p.Tablet).ExecuteSql(ctx, req)
		// An earlier attempt may have needed this shard for the statement.
		isRemembered := skips && b.call.Retry && connect.CodeOf(err) == connect.CodeFailedPrecondition
		if err != nil && !isRemembered {
			setError(out, err)
			return
		}
		*out.StatementsDone++
	})
}

// skipTo records that all primaries have run the first n statements.
func (b *batch) skipTo(n int) {
	for _, r := range b.results {
		r.StatementsDone = new(uint32(n))
	}
}

// stop makes err the outcome of the primaries that have not failed yet.
func (b *batch) stop(err error) {
	for _, r := range b.results {
		if r.Error != nil {
			continue
		}
		setError(r, err)
		// An agent seals the row values of its errors, and this one is from a server itself.
		if b.DDL != nil {
			r.Error = new(b.DDL.Sealer.Seal(err))
		}
	}
}

// hasFailed reports whether a primary has stopped at an error.
func (b *batch) hasFailed() bool {
	return slices.ContainsFunc(b.results, func(r *controlv1.ShardSchemaResult) bool { return r.Error != nil })
}

// isRunning reports whether a primary has not failed.
func (b *batch) isRunning() bool {
	return slices.ContainsFunc(b.results, func(r *controlv1.ShardSchemaResult) bool { return r.Error == nil })
}

func setError(r *controlv1.ShardSchemaResult, err error) {
	r.Error = new(err.Error())
	r.ErrorDetail = apierr.Detail(err)
}

// splitStatements splits text into statements, dropping those that are empty or contain only
// comments.
func splitStatements(text string) ([]string, error) {
	out, err := parse.Statements(text)
	if err != nil {
		return nil, err
	}
	if len(out) == 0 {
		return nil, errors.New("no SQL statements given")
	}
	if len(out) > maxStatements {
		return nil, fmt.Errorf("%d statements exceed the limit of %d per request", len(out), maxStatements)
	}
	return out, nil
}

// ReassignDefiners gives views and stored code a definer that the servers confine, one shard after
// the other. The response names the objects, and has the outcome on each shard.
func (c Client) ReassignDefiners(
	ctx context.Context, m *controlv1.ApplySchemaRequest,
) (*controlv1.ApplySchemaResponse, error) {
	primaries, err := shards.Primaries(ctx, c.Topo, m.GetDatabase(), m.GetShards())
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ApplySchemaResponse{Complete: new(!m.GetDryRun())}
	for _, p := range primaries {
		began := time.Now()
		result := &controlv1.ShardSchemaResult{Shard: &p.Shard, Tablet: p.Tablet.Alias}
		objects, err := c.ReassignOn(ctx, p.Tablet, m.Database, m.GetDryRun())
		if err != nil {
			result.Error = new(err.Error())
			resp.Complete = new(false)
		} else {
			resp.Statements = append(resp.Statements, objects...)
			if !m.GetDryRun() {
				result.StatementsDone = new(uint32(len(objects)))
			}
		}
		result.Duration = durationpb.New(time.Since(began))
		resp.Results = append(resp.Results, result)
	}
	slices.Sort(resp.Statements)
	resp.Statements = slices.Compact(resp.Statements)
	if m.GetDryRun() {
		return resp, nil
	}
	resp.Warnings, err = c.registerReassigned(ctx, m.GetDatabase())
	c.announce(ctx, bus.SchemaChange{Database: m.GetDatabase()})
	return resp, err
}

// announce waits until the gateways have reloaded what has changed.
func (c Client) announce(ctx context.Context, change bus.SchemaChange) {
	if err := bus.Announce(ctx, c.Topo, change); err != nil {
		c.Log.Warn("gateways will learn of a schema change with a delay", "keyspace", change.Database, "error", err)
	}
}
