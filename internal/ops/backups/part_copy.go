package backups

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// This file fills the staging tables of a restored table or database.
//
// A pass is one set of staging tables with the jobs that fill them. Another control node continues
// a pass. Any failure ends it, since the rows that its jobs have written are unknown. The next pass
// has tables with other names, which a job that is still running cannot reach.

const (
	// factPass is the random name of the pass. The other facts belong to it.
	factPass = "pass"
	// factContents is the tabletv1.ExtractContents for which the staging tables have been created,
	// and factTargets lists their shards. factHome is the home that placed their rows.
	factContents, factTargets, factHome = "contents", "targets", "home"
	// factFilled is set while the staging tables have all rows, and factPublishing before the first
	// of them can get its name.
	factFilled, factPublishing = "filled", "publishing"
	// These are followed by a shard's name. The first is a flag, and the second a
	// tabletv1.ExtractResult.
	factStarted, factCopied = "started ", "copied "

	// hostsTimeout is how long a pass waits for a usable tablet, as after the crash of an agent.
	hostsTimeout = 2 * time.Minute
)

// errCutOver indicates that the staging tables are on shards that no longer own their rows.
var errCutOver = errors.New("a cutover has moved the database during the restore")

// pass is the state that the jobs of one pass share.
type pass struct {
	*partRestore
	name     string
	source   *original
	hosts    map[string]*topov1.Tablet
	progress *progress

	// firstRuns is closed when the job of the first shard has its host's scratch server. If the
	// others started earlier, one could take that server and keep it while it waits for staged.
	firstRuns chan struct{}
	// staged is closed when the staging tables exist, and the remaining fields are set.
	staged      chan struct{}
	contents    *tabletv1.ExtractContents
	dbName      string
	destination destination
}

// stagingPrefix starts the names of the staging tables of all passes.
func (r *partRestore) stagingPrefix() string {
	return fmt.Sprintf("%s%.6x_", reserved.RestoreTablePrefix, sha256.Sum256([]byte(r.work.ID())))
}

// interimName is the name that the staging table of a single table has just before it is published.
// Catalogs leave out helper tables, so journaled DDL cannot rename one.
func (r *partRestore) interimName() string {
	return fmt.Sprintf("%s%.6x", reserved.InterimTablePrefix, sha256.Sum256([]byte(r.work.ID())))
}

// staging returns the name of the current pass's staging table for the ith of its contents.
func (r *partRestore) staging(i int) string {
	name, _ := r.work.Facts().Text(factPass)
	return r.stagingPrefix() + name + "_" + strconv.Itoa(i)
}

func (r *partRestore) copyRows(ctx context.Context) error {
	if r.work.Dry() {
		return nil
	}
	o, err := r.readOriginal(ctx)
	if err != nil {
		return err
	}
	cuts := o.sources(r.table)
	p := &pass{
		partRestore: r, source: o, progress: newProgress(r.work),
		firstRuns: make(chan struct{}), staged: make(chan struct{}),
	}
	err = p.open(ctx, cuts)
	if err == nil {
		err = p.run(ctx, cuts)
	}
	if err == nil {
		err = r.work.Set(factFilled, workflow.Flag(true))
	}
	// The next pass fills the new shards. Without its code, the error is not permanent.
	if errors.Is(err, errCutOver) {
		err = errCutOver
	}
	// After a pause or the loss of the lock, the jobs go on and can be polled again.
	if err != nil && ctx.Err() == nil {
		r.cancelJobs(ctx, r.work)
		err = errors.Join(err, r.work.Set(factPass, nil))
	}
	return errors.Join(err, r.work.Set(FactProgress, nil))
}

// jobKey distinguishes the job of a shard from those of other passes. See jobID.
func (p *pass) jobKey(shard string) string { return shard + " " + p.name }

// open continues the recorded pass, or else removes the remains of the last one and starts another.
func (p *pass) open(ctx context.Context, cuts []*backupv1.Cut) (err error) {
	facts := p.work.Facts()
	if name, isOpen := facts.Text(factPass); isOpen {
		p.name = name
		p.hosts = map[string]*topov1.Tablet{}
		jobs, _ := facts.Texts(factJobs)
		for _, job := range jobs {
			alias, key, _ := strings.Cut(job, " ")
			shard, _, _ := strings.Cut(key, " ")
			if p.hosts[shard], _, err = p.Topo.TabletByAlias(ctx, alias); err != nil {
				return err
			}
		}
		return nil
	}

	if err := p.dropStaging(ctx); err != nil {
		return err
	}
	for name := range facts {
		isOfShard := strings.HasPrefix(name, factStarted) || strings.HasPrefix(name, factCopied)
		if isOfShard || slices.Contains([]string{factContents, factTargets, factJobs}, name) {
			if err := p.work.Set(name, nil); err != nil {
				return err
			}
		}
	}
	deadline := time.Now().Add(hostsTimeout)
	if err := retry.Poll(ctx, pollInterval, func() (bool, error) {
		if p.hosts, err = p.scratchHosts(cuts); err != nil && time.Now().Before(deadline) {
			return false, nil
		}
		return true, err
	}); err != nil {
		return err
	}
	p.name = strings.ToLower(rand.Text()[:8])
	byKey := map[string]*topov1.Tablet{}
	for shard, t := range p.hosts {
		byKey[p.jobKey(shard)] = t
	}
	if err := p.work.Set(factPass, workflow.Text(p.name)); err != nil {
		return err
	}
	return recordJobs(ctx, p.work, byKey)
}

func (p *pass) run(ctx context.Context, cuts []*backupv1.Cut) error {
	_, isStaged := p.work.Facts().Data(factContents)
	if isStaged {
		p.contents = new(tabletv1.ExtractContents)
		if err := cmp.Or(getMessage(p.work, factContents, p.contents), p.readDestination(ctx)); err != nil {
			return err
		}
		close(p.staged)
	}
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(int(cmp.Or(p.Limits.ParallelShards, DefaultParallelShards)))
	for i, c := range cuts {
		shard := c.GetShard().GetName()
		if _, isDone := p.work.Facts().Data(factCopied + shard); isDone {
			continue
		}
		defines := i == 0 && !isStaged
		group.Go(func() error {
			return p.work.Act(groupCtx, shard, "rebuild and copy", func(ctx context.Context) error {
				return p.copyShard(ctx, c, defines)
			})
		})
		if defines {
			select {
			case <-p.firstRuns:
			case <-groupCtx.Done():
			}
		}
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return p.checkAndCount(ctx, cuts)
}

// poll sends a request to the job of a shard until done accepts a response.
func (p *pass) poll(
	ctx context.Context, shard string, req *tabletv1.Extract, done func(*tabletv1.RunJobResponse) bool,
) (res *tabletv1.RunJobResponse, _ error) {
	host := p.hosts[shard]
	id := jobID(p.work, p.jobKey(shard))
	job, targets := &tabletv1.RunJobRequest{Id: id, Extract: req}, req.GetLoad().GetShards()
	if req.Source != nil {
		repo, err := p.sourceRepo(p.spec.GetSource())
		if err == nil {
			job.BackupKeys, err = backup.Archive{Repo: repo, Cluster: p.plan.GetCluster()}.KeysForRestore(ctx)
		}
		if err != nil {
			return nil, err
		}
	}
	err := pollAgent(ctx, func(call context.Context) (bool, error) {
		reason := p.reasonToPause()
		req.Hold = new(reason != "")
		job.StreamPasswords = map[string]string{}
		for _, target := range targets {
			path := p.keyspace + "/" + target
			job.StreamPasswords[path] = p.Schemas.Streams.OnShard(path).Secret()
		}
		resp, err := p.Agents.Backups(host).RunJob(call, connect.NewRequest(job))
		if err != nil {
			return false, err
		}
		if res = resp.Msg; res.Error != nil {
			return false, apierr.FromProto(res.GetError())
		}
		// These can be long, and the agent has them now.
		job.BackupKeys = nil
		req.Source = nil
		req.Load = nil
		p.progress.waitFor(reason)
		p.progress.update(ctx, *id, res.GetBytes(), res.GetTotalBytes())
		return done(res), nil
	})
	if err != nil {
		return nil, fmt.Errorf("tablet %s: %w", host.GetAlias(), err)
	}
	return res, nil
}

// reasonToPause describes a tablet for which the copy must wait, or returns "".
func (p *pass) reasonToPause() string {
	if !isClosed(p.staged) {
		return ""
	}
	for _, c := range p.candidates(p.keyspace, "") {
		isTarget := slices.Contains(p.destination.shards, c.GetShard())
		if isTarget && throttle.LacksRoom(c.status, 0) {
			return throttle.DiskReason(c.GetAlias())
		}
		if isTarget && throttle.ReplicaLag(c.status) > throttle.MaxReplicaLag {
			return "the lagging replica " + c.GetAlias()
		}
	}
	return ""
}

// copyShard runs the job of one shard. If defines is true, it also creates the staging tables.
func (p *pass) copyShard(ctx context.Context, c *backupv1.Cut, defines bool) error {
	shard := c.GetShard().GetName()
	first := new(tabletv1.Extract)
	if _, isStarted := p.work.Facts().Flag(factStarted + shard); !isStarted {
		first.Source = &tabletv1.ExtractSource{
			Url: new(p.spec.GetSource().GetUrl()), Plan: p.plan, Shard: c.GetShard(),
			Database: &p.source.DBName, Table: &p.table,
		}
	}
	if _, err := p.poll(ctx, shard, first, func(res *tabletv1.RunJobResponse) bool {
		return res.GetExtract().GetPhase() > tabletv1.ExtractPhase_EXTRACT_PHASE_QUEUED
	}); err != nil {
		return err
	}
	if defines {
		close(p.firstRuns)
	}
	// From here on, no control node starts this job again, so it cannot write its rows twice.
	if err := cmp.Or(p.work.Set(factStarted+shard, workflow.Flag(true)), p.work.Save(ctx)); err != nil {
		return err
	}
	res, err := p.poll(ctx, shard, &tabletv1.Extract{Describe: new(true)}, func(res *tabletv1.RunJobResponse) bool {
		return res.GetExtract().GetContents() != nil
	})
	if err != nil {
		return err
	}
	contents := res.GetExtract().GetContents()
	if defines {
		if err := p.whilePolling(ctx, shard, func(ctx context.Context) error {
			return p.stage(ctx, contents)
		}); err != nil {
			return err
		}
		close(p.staged)
	}
	if _, err := p.poll(ctx, shard, new(tabletv1.Extract), func(*tabletv1.RunJobResponse) bool {
		return isClosed(p.staged)
	}); err != nil {
		return err
	}

	load, counters, err := p.planLoad(shard, contents)
	if err != nil {
		return err
	}
	if res, err = p.poll(ctx, shard, &tabletv1.Extract{Load: load}, (*tabletv1.RunJobResponse).GetDone); err != nil {
		return err
	}
	result := &tabletv1.ExtractResult{Rows: res.Rows, Copies: res.Copies, Counters: counters}
	if err := cmp.Or(setMessage(p.work, factCopied+shard, result), p.work.Save(ctx)); err != nil {
		return err
	}
	// An agent keeps only a few jobs. If this fails, it forgets the job a little later.
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, _ = p.Agents.Backups(p.hosts[shard]).CancelJob(ctx,
		connect.NewRequest(&tabletv1.CancelJobRequest{Id: jobID(p.work, p.jobKey(shard))}))
	return nil
}

// whilePolling calls f, and keeps the agent from giving up the job of a shard meanwhile.
func (p *pass) whilePolling(ctx context.Context, shard string, f func(context.Context) error) error {
	group, ctx := errgroup.WithContext(ctx)
	returned := make(chan struct{})
	group.Go(func() error {
		defer close(returned)
		return f(ctx)
	})
	group.Go(func() error {
		_, err := p.poll(ctx, shard, new(tabletv1.Extract), func(*tabletv1.RunJobResponse) bool {
			return isClosed(returned)
		})
		return err
	})
	return group.Wait()
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// planLoad returns what the job of a shard copies, and those of its AUTO_INCREMENT counters that
// are ahead of the staging tables. has is what the shard's scratch server has.
func (p *pass) planLoad(
	shard string, has *tabletv1.ExtractContents,
) (_ *tabletv1.ExtractLoad, counters map[string]uint64, _ error) {
	load := &tabletv1.ExtractLoad{Keyspace: &p.keyspace, Shards: p.destination.shards, Database: &p.dbName}
	counters = map[string]uint64{}
	own := map[string][]byte{}
	for _, t := range has.GetTables() {
		own[t.GetName()] = t.GetCreate()
	}
	for i, t := range p.contents.GetTables() {
		name := t.GetName()
		if !p.source.readsFrom(shard, name) || p.source.isEmptied(name) {
			continue
		}
		if own[name] == nil {
			// The database may have been spread only later; see original.wide.
			if p.source.doc.Placement(name) == vschema.Sharded && !p.spec.GetAllowDrift() {
				return nil, nil, p.refuse("shard %s lacked table %s at %s; choose another time, or restore the "+
					"other shards' rows with --allow-drift", shard, name, p.point())
			}
			continue
		}
		staged, err := ddl.ParseDefinition(string(t.GetCreate()))
		if err != nil {
			return nil, nil, err
		}
		found, err := ddl.ParseDefinition(string(own[name]))
		if err != nil {
			return nil, nil, err
		}
		if rowFormat(found) != rowFormat(staged) && !p.spec.GetAllowDrift() {
			return nil, nil, p.refuse("the shards had different columns in table %s at %s; choose another time, or "+
				"let the servers convert the values with --allow-drift", name, p.point())
		}
		if found.Counter() > staged.Counter() {
			counters[name] = found.Counter()
		}
		route, err := p.destination.route(shard, name, p.staging(i))
		if err != nil {
			return nil, nil, p.refuseDatabase(err)
		}
		load.Tables = append(load.Tables, route)
	}
	return load, counters, nil
}

// stage creates the staging tables, and first the database if that is being restored.
func (p *pass) stage(ctx context.Context, contents *tabletv1.ExtractContents) error {
	p.source.withoutOrphans(contents)
	// The servers keep a dropped first database, without its tables.
	isDropped := contents.Collation == nil || p.source.IsDropped() && len(contents.GetTables()) == 0
	if isDropped {
		return errcode.New(errcode.NotInArchive, "database "+p.database, p.point())
	}
	if p.table != "" && len(contents.GetTables()) == 0 {
		return errcode.New(errcode.NotInArchive, p.original(), p.point())
	}
	var definitions []*ddl.Definition
	var tables []*tabletv1.ExtractedTable
	for _, t := range contents.GetTables() {
		d, err := ddl.ParseDefinition(string(t.GetCreate()))
		switch {
		case err != nil:
			return p.refuse("the definition of table %s is not understood: %v", t.GetName(), err)
		case hasOwnRows(d):
			definitions = append(definitions, d)
			tables = append(tables, t)
		case p.table != "":
			return p.refuse("its engine %s keeps no rows of its own", d.Options.Value("ENGINE"))
		default:
			p.work.Note(t.GetName(), "left out, because its engine keeps no rows of its own")
		}
	}
	contents.Tables = tables
	if err := p.vouchFor(ctx, p.source, contents.GetObjects().GetObjects()); err != nil {
		return err
	}
	if p.table == "" {
		if err := p.createDatabase(ctx, contents.GetCollation()); err != nil {
			return err
		}
	}
	// A control node that was lost in this function has left some of the tables.
	if err := cmp.Or(p.dropStaging(ctx), p.readDestination(ctx)); err != nil {
		return err
	}
	if err := p.createSequences(ctx, contents); err != nil {
		return err
	}

	stagingNames := map[string]string{}
	for i, t := range tables {
		stagingNames[t.GetName()] = p.staging(i)
	}
	if err := p.onTargets(ctx, func(ctx context.Context, target shards.Primary, conn *client.Conn) error {
		rules := copyRules{
			database: p.source.DBName, wholeDatabase: p.table == "", stagingNames: stagingNames,
			mariaDB: conn.IsMariaDB(),
		}
		for i, d := range definitions {
			name := tables[i].GetName()
			create, removed, err := rules.define(d, p.staging(i))
			if err != nil {
				return err
			}
			if len(removed) > 0 && target.Shard == p.destination.shards[0] {
				p.work.Note(name, "the copy lacks the foreign keys to live tables: "+prose.List(removed, 3))
			}
			if _, err := conn.Exec(ctx, create); err != nil {
				return fmt.Errorf("create a copy of table %s: %w", name, err)
			}
		}
		return nil
	}); err != nil {
		return err
	}
	p.contents = contents
	if err := p.work.Set(factHome, workflow.Data(p.destination.home)); err != nil {
		return err
	}
	if err := p.work.Set(factTargets, workflow.Texts(p.destination.shards)); err != nil {
		return err
	}
	return cmp.Or(setMessage(p.work, factContents, contents), p.work.Save(ctx))
}

// createSequences creates the MariaDB sequences, which the defaults of columns may name.
func (p *pass) createSequences(ctx context.Context, contents *tabletv1.ExtractContents) error {
	if len(contents.GetSequencePositions()) == 0 {
		return nil
	}
	return p.onTargets(ctx, func(ctx context.Context, _ shards.Primary, conn *client.Conn) error {
		for _, o := range contents.GetObjects().GetObjects() {
			if !stored.IsSequence(o) {
				continue
			}
			position, err := strconv.ParseInt(contents.GetSequencePositions()[o.GetName()], 10, 64)
			if err != nil {
				return p.refuse("the position of sequence %s is out of range", o.GetName())
			}
			name := value.Ident(o.GetName())
			if err := conn.ExecAll(ctx, "DROP SEQUENCE IF EXISTS "+name, string(o.GetSql()),
				fmt.Sprintf("DO SETVAL(%s, %d, 0)", name, position)); err != nil {
				return fmt.Errorf("create %s: %w", stored.Describe(o), err)
			}
		}
		return nil
	})
}

// ownDatabase returns the database that gets the copy. It returns nil if that does not exist, or if
// the workflow should create it and someone else has.
func (r *partRestore) ownDatabase(ctx context.Context) (*topo.Database, error) {
	d, err := r.liveDatabase(ctx, r.into)
	if err != nil || d == nil || d.IsDropped() {
		return nil, err
	}
	createdAt, _ := r.work.Facts().Time(factCreated)
	if r.table == "" && !d.Record.GetCreatedAt().AsTime().Equal(createdAt) {
		return nil, nil
	}
	return d, nil
}

func (r *partRestore) databases() databases.Client {
	return databases.Client{Topo: r.Topo, Fence: r.Schemas.Fence().Require}
}

func (p *pass) createDatabase(ctx context.Context, collation string) error {
	createdAt, _ := p.work.Facts().Time(factCreated)
	def := databases.Definition{
		Name: p.into, Keyspace: p.keyspace, Sharding: topov1.Sharding_SHARDING_MANUAL,
		Options:   []*topov1.DatabaseOption{{Name: new("COLLATE"), Value: &collation}},
		CreatedAt: timestamppb.New(createdAt),
	}
	// This creates it on all shards. The original's setting is stored with the vschema.
	if p.source.doc.Sharded {
		def.Sharding = topov1.Sharding_SHARDING_AUTO
	}
	_, err := p.databases().Create(ctx, def)
	if !errcode.Has(err, errcode.DatabaseExists) {
		return err
	}
	if d, err := p.ownDatabase(ctx); err != nil || d != nil {
		return err
	}
	return errcode.New(errcode.RestoreTargetExists, p.copy(), "--into-database")
}

// target returns the database that gets the copy, and its primaries. It fails if the staging tables
// were created on other shards.
func (r *partRestore) target(ctx context.Context) (*topo.Database, []shards.Primary, error) {
	d, err := r.ownDatabase(ctx)
	if err != nil {
		return nil, nil, err
	}
	if d == nil {
		return nil, nil, r.refuse("database %s was dropped during the restore", r.into)
	}
	primaries, err := shards.Primaries(ctx, r.Topo, r.into, nil)
	if err != nil {
		return nil, nil, err
	}
	staged, isStaged := r.work.Facts().Texts(factTargets)
	home, _ := r.work.Facts().Data(factHome)
	isInPlace := slices.Equal(staged, shardNames(primaries)) && bytes.Equal(home, d.Home())
	if isStaged && !isInPlace {
		return nil, nil, fmt.Errorf("%w, because %w", r.refuse("it must be started again"), errCutOver)
	}
	return d, primaries, nil
}

func shardNames(primaries []shards.Primary) (names []string) {
	for _, p := range primaries {
		names = append(names, p.Shard)
	}
	return names
}

func (p *pass) readDestination(ctx context.Context) error {
	d, primaries, err := p.target(ctx)
	if err != nil {
		return err
	}
	p.dbName = d.DBName
	p.destination = destination{doc: p.placement(p.source, d, primaries), home: d.Home(), shards: shardNames(primaries)}
	return nil
}

type onTarget func(ctx context.Context, target shards.Primary, conn *client.Conn) error

// onTargets calls f for each shard of the copy, with a session in its database.
func (r *partRestore) onTargets(ctx context.Context, f onTarget) error {
	d, primaries, err := r.target(ctx)
	if err != nil {
		return err
	}
	return r.onPrimaries(ctx, d, primaries, f)
}

func (r *partRestore) onPrimaries(ctx context.Context, d *topo.Database, primaries []shards.Primary, f onTarget) error {
	run := func(ctx context.Context, target shards.Primary) error {
		login := r.Schemas.Streams.On(target.Tablet)
		conn, err := client.DialReserved(ctx, client.Config{
			Addr: topo.ServerAddr(target.Tablet), User: login.User, Password: login.Secret(),
			InitSQL: append(applier.SessionSQL(),
				"SET SESSION lock_wait_timeout = 90 /*!80400 , restrict_fk_on_non_standard_key = OFF */"),
		})
		if err != nil {
			return err
		}
		defer conn.Close()
		ddlnote.Sign(conn)
		if err := movement.PrepareForCreate(ctx, conn, d.DBName); err != nil {
			return err
		}
		return f(ctx, target, conn)
	}
	return fanout.UntilError(ctx, fanout.Shards, primaries,
		func(ctx context.Context, _ int, target shards.Primary) error {
			if err := run(ctx, target); err != nil {
				return fmt.Errorf("shard %s/%s: %w", d.Keyspace, target.Shard, err)
			}
			return nil
		})
}

// listStaging returns the staging tables of all passes that a server has.
func (r *partRestore) listStaging(ctx context.Context, conn *client.Conn) (names []string, _ error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT TABLE_NAME FROM information_schema.TABLES "+
		"WHERE TABLE_SCHEMA = DATABASE() AND ("+flavor.HasPrefixSQL("TABLE_NAME", r.stagingPrefix())+
		" OR TABLE_NAME = "+value.String(r.interimName())+")")
	for _, row := range rows {
		names = append(names, row[0].String())
	}
	return names, err
}

// dropStaging drops the staging tables of all passes, on the shards that serve now and on those
// that the last pass has filled.
func (r *partRestore) dropStaging(ctx context.Context) error {
	d, err := r.ownDatabase(ctx)
	if err != nil || d == nil || !d.IsVisible() {
		return err
	}
	primaries, err := shards.Primaries(ctx, r.Topo, r.into, nil)
	if err != nil {
		return err
	}
	// A merged binlog no longer reads the old shards of a reshard. So that its consumers lose these
	// tables too, the serving shards drop them whether or not they have them.
	var onOldShards []string
	drop := func(ctx context.Context, _ shards.Primary, conn *client.Conn) error {
		names, err := r.listStaging(ctx, conn)
		if err != nil {
			return err
		}
		names = slices.Compact(slices.Sorted(slices.Values(append(names, onOldShards...))))
		return applier.RemoveTables(ctx, conn, d.DBName, names, nil)
	}
	staged, _ := r.work.Facts().Texts(factTargets)
	for _, shard := range staged {
		if slices.Contains(shardNames(primaries), shard) {
			continue
		}
		// An old shard may be down or deleted, or have lost the database.
		old, err := shards.Primaries(ctx, r.Topo, r.into, []string{shard})
		if err == nil {
			err = r.onPrimaries(ctx, d, old, func(ctx context.Context, p shards.Primary, conn *client.Conn) error {
				names, err := r.listStaging(ctx, conn)
				if err != nil {
					return err
				}
				onOldShards = append(onOldShards, names...)
				return drop(ctx, p, conn)
			})
		}
		if err != nil {
			r.work.Note(shard, "the old shard may still have staging tables: "+err.Error())
		}
	}
	err = r.onPrimaries(ctx, d, primaries, drop)
	if errno.Is(err, errno.NoSuchDatabase) { // it is being dropped
		return nil
	}
	return err
}

// results returns what the finished jobs of the pass have reported.
func (r *partRestore) results() (results []*tabletv1.ExtractResult, _ error) {
	for name := range r.work.Facts() {
		if !strings.HasPrefix(name, factCopied) {
			continue
		}
		result := new(tabletv1.ExtractResult)
		if err := getMessage(r.work, name, result); err != nil {
			return nil, err
		}
		results = append(results, result)
	}
	return results, nil
}

// checkAndCount confirms that the staging tables have all rows, and raises their counters. A
// failover without semi-sync can lose rows that a job has seen committed.
func (p *pass) checkAndCount(ctx context.Context, cuts []*backupv1.Cut) error {
	results, err := p.results()
	if err != nil {
		return err
	}
	if len(results) != len(cuts) {
		return cmp.Or(ctx.Err(), fmt.Errorf("only %d of %d shards were copied", len(results), len(cuts)))
	}
	var written uint64
	counters := map[string]uint64{}
	for _, result := range results {
		written += result.GetCopies()
		for table, next := range result.GetCounters() {
			counters[table] = max(counters[table], next)
		}
	}
	var found atomic.Uint64
	if err := p.onTargets(ctx, func(ctx context.Context, _ shards.Primary, conn *client.Conn) error {
		for i, t := range p.contents.GetTables() {
			_, rows, err := conn.QueryAll(ctx, "SELECT COUNT(*) FROM "+value.Ident(p.staging(i))+move.NoView)
			if err != nil {
				return err
			}
			n, err := strconv.ParseUint(rows[0][0].String(), 10, 64)
			if err != nil {
				return err
			}
			found.Add(n)
			// The rows with the highest values may have been deleted before the restore point.
			if next := counters[t.GetName()]; next > 0 {
				if err := tabledef.RaiseAutoIncrement(ctx, conn, p.dbName, p.staging(i), next-1); err != nil {
					return err
				}
			}
		}
		return nil
	}); err != nil {
		return err
	}
	if found.Load() != written {
		return fmt.Errorf("%d rows were written, but the shards have %d", written, found.Load())
	}
	return nil
}

// discard removes all that the workflow has created.
func (r *partRestore) discard(ctx context.Context) error {
	r.cancelJobs(ctx, r.work)
	if err := r.dropStaging(ctx); err != nil {
		return err
	}
	d, err := r.ownDatabase(ctx)
	if err != nil || d == nil {
		return err
	}
	if r.table == "" {
		_, err := r.databases().Drop(ctx, r.into, databases.DropOptions{Workflow: r.work.ID()})
		if errcode.Has(err, errcode.DatabaseMissing) {
			return nil
		}
		return err
	}
	return r.editVSchema(ctx, func(doc *vschema.Document, _ *topov1.Database) bool {
		_, hasEntry := doc.Tables[r.interimName()]
		delete(doc.Tables, r.interimName())
		return hasEntry
	})
}
