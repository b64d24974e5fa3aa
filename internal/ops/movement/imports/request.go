package imports

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourcecheck"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxDatabases limits an import. Its cutover blocks the databases one after the other.
	maxDatabases = 200
	// maxCABytes limits the certificates, which are in a record that every gateway and agent
	// watches.
	maxCABytes = 32 << 10
	// formerSourceTimeout limits the wait for a source that is being replaced, and may have failed.
	formerSourceTimeout = 5 * time.Second
)

// Requests turns the requests of the API into specs and records.
type Requests struct {
	Topo *topo.Topo
	// App and Stream are the cluster's logins, under which the source's password is stored.
	App, Stream credentials.Login
}

// Create returns the workflow for a request, and the warnings about its source. The error is a
// *preflight.ReportError if the source cannot be reached. The workflow's first step reports all
// else.
func (r Requests) Create(
	ctx context.Context, req *controlv1.CreateImportRequest,
) (_ run.Request, warnings []string, _ error) {
	if err := topo.ValidateWorkflowID(req.GetId()); err != nil {
		return run.Request{}, nil, err
	}
	server, names, err := r.parseLogin(req.GetId(), req.GetSource())
	if err != nil {
		return run.Request{}, nil, err
	}
	if len(names) == 0 || len(names) > maxDatabases {
		return run.Request{}, nil, errcode.New(errcode.WorkflowInvalid, fmt.Sprintf(
			"the source's URL must name 1 to %d databases, as in mysql://USER@HOST/shop,wiki", maxDatabases))
	}
	keyspace, _, _ := strings.Cut(req.GetId(), ".")
	spec := &reshardv1.ImportSpec{
		IntoKeyspace: &keyspace, FirstSource: server, SkipUsers: req.SkipUsers, ReplaceDefiners: req.ReplaceDefiners,
		EarlyIndexes: req.EarlyIndexes, NoThrottle: req.NoThrottle, Priority: req.Priority,
	}
	result, err := r.inspect(ctx, server, sourcecheck.Options{
		Databases: names, ReplaceDefiners: req.GetReplaceDefiners(), CopiesUsers: !req.GetSkipUsers(),
	})
	vschemas := map[string]string{}
	maps.Copy(vschemas, req.GetVschemas())
	if err := r.spreadForCode(ctx, vschemas, result.NeedGateways); err != nil {
		return run.Request{}, nil, err
	}
	if err := r.place(ctx, spec, names, vschemas); err != nil {
		return run.Request{}, nil, err
	}
	if result.NeedsWorkerAccount {
		server.WorkerUser = new(external.WorkerUser(req.GetId(), server))
	}
	// A dry run checks the code too. After an obstacle, such as a missing privilege, this can fail.
	if server.Flavor != nil {
		if codeErr := r.registerCode(ctx, req.GetId(), server, names, result); codeErr != nil && err == nil {
			return run.Request{}, nil, preflight.Report(codeErr)
		}
	}
	// The workflow lists these together with the obstacles of the tables.
	if _, hasObstacles := errors.AsType[*preflight.ReportError](err); hasObstacles && server.Flavor != nil {
		err = nil
	}
	return run.Request{
		ID: req.GetId(), Kind: Kind, Spec: spec, By: req.GetBy(),
		Title:  fmt.Sprintf("import %s from %s", prose.List(names, 3), external.Addr(server)),
		Claims: claim.Import(keyspace, spec.GetShards(), names),
	}, result.Warnings, err
}

// parseLogin returns a server without its flavor, and the databases of its URL.
func (r Requests) parseLogin(
	workflow string, login *controlv1.SourceLogin,
) (*topov1.ExternalServer, []string, error) {
	if len(login.GetCa()) > maxCABytes {
		return nil, nil, errcode.New(errcode.WorkflowInvalid, fmt.Sprintf(
			"the CA file has more than %d KiB; use the bundle of the server's region", maxCABytes>>10))
	}
	server, names, err := external.ParseURL(login.GetUrl(), len(login.GetCa()) > 0)
	if err != nil {
		return nil, nil, errcode.New(errcode.WorkflowInvalid, err.Error())
	}
	server.Ca = login.GetCa()
	server.SealedPasswords, err = r.seal(workflow, login.GetPassword())
	return server, names, err
}

// seal encrypts the password of an import's source for the gateways, the control nodes, and the
// agents of the import's keyspace.
func (r Requests) seal(workflow, password string) (*topov1.SealedPasswords, error) {
	keyspace, _, _ := strings.Cut(workflow, ".")
	return external.Seal(password, r.App, r.Stream, credentials.KeyspacePeerOf(r.App, keyspace))
}

// inspect sets the flavor and the version of a server that answers, and checks it. A
// *preflight.ReportError lists its obstacles.
func (r Requests) inspect(
	ctx context.Context, server *topov1.ExternalServer, options sourcecheck.Options,
) (sourcecheck.Result, error) {
	// external.Dial would need the flavor.
	login, err := external.Config(server, r.Stream)
	if err != nil {
		return sourcecheck.Result{}, errcode.New(errcode.WorkflowInvalid, err.Error())
	}
	login.InitSQL = move.SessionSQL()
	conn, err := client.Dial(ctx, login)
	if err != nil {
		return sourcecheck.Result{}, preflight.Report(sourcecheck.ExplainLogin(server, err))
	}
	defer conn.Close()
	result, err := sourcecheck.Check(ctx, conn, options)
	if _, _, unknown := flavor.Detect(conn.ServerVersion()); unknown == nil && result.Flavor != "" {
		server.Flavor = &result.Flavor
		server.ServerVersion = &result.ServerVersion
	}
	return result, preflight.Report(err)
}

// spreadForCode adds a vschema for each of some databases that has none. Gateways must run their
// code, and they run triggers and events only in a spread database.
func (r Requests) spreadForCode(ctx context.Context, vschemas map[string]string, names []string) error {
	for _, name := range names {
		if _, isGiven := vschemas[name]; isGiven {
			continue
		}
		doc := &vschema.Document{}
		stored, err := r.Topo.Database(ctx, name)
		if err == nil {
			doc, err = vschema.Parse(stored.Resolve(nil).VSchema)
		}
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return err
		}
		if !doc.Sharded {
			doc.Sharded = true
			vschemas[name] = doc.Encode()
		}
	}
	return nil
}

// place completes a spec with its databases, their home and their shards.
func (r Requests) place(
	ctx context.Context, spec *reshardv1.ImportSpec, names []string, vschemas map[string]string,
) error {
	keyspace := spec.GetIntoKeyspace()
	if _, _, err := r.Topo.Keyspace(ctx, keyspace); errors.Is(err, topo.ErrNotFound) {
		return errcode.Wrap(errcode.RecordMissing, err, "keyspace", keyspace)
	}
	shards, err := r.Topo.Shards(ctx, keyspace)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(vschemas)) {
		if !slices.Contains(names, name) {
			return errcode.New(errcode.WorkflowInvalid, "there is a vschema for "+name+", which is not imported")
		}
	}
	isSpread := map[string]bool{}
	for _, name := range names {
		if err := topo.ValidateDatabaseName(name); err != nil {
			return err
		}
		d := &reshardv1.ImportedDatabase{Name: &name}
		if text, has := vschemas[name]; has {
			doc, err := vschema.Parse(text)
			if err != nil {
				return errcode.Wrap(errcode.WorkflowInvalid, err, "the vschema of "+name)
			}
			d.Vschema = &text
			isSpread[name] = doc.Sharded
		}
		stored, err := r.Topo.Database(ctx, name)
		switch {
		case errors.Is(err, topo.ErrNotFound):
			d.Create = new(true)
		case err != nil:
			return err
		default:
			isSpread[name] = isSpread[name] || stored.Resolve(shards).Spread
			if spec.Home == nil && stored.Keyspace == keyspace {
				spec.Home = stored.Home()
			}
		}
		spec.Databases = append(spec.Databases, d)
	}
	// The ends of the movement have all its shards, and only they can name the first database.
	rank := func(d *reshardv1.ImportedDatabase) int {
		return slices.Index([]bool{d.GetName() == keyspace, isSpread[d.GetName()], true}, true)
	}
	slices.SortStableFunc(spec.Databases, func(a, b *reshardv1.ImportedDatabase) int {
		return cmp.Compare(rank(a), rank(b))
	})
	if spec.Home == nil {
		if spec.Home, err = (databases.Client{Topo: r.Topo}).NewHome(ctx, keyspace); err != nil {
			return err
		}
	}
	atHome := &topo.Database{Record: &topov1.Database{Home: spec.GetHome()}}
	for _, shard := range shards {
		hasDatabase := isSpread[spec.GetDatabases()[0].GetName()] || atHome.IsHome(shard.GetName())
		if shard.GetServing() && hasDatabase {
			spec.Shards = append(spec.Shards, shard.GetName())
		}
	}
	if len(spec.GetShards()) == 0 {
		return errcode.New(errcode.RecordMissing, "serving shard in keyspace", keyspace)
	}
	return nil
}

// SetSource gives an import another address, account or password for the same data. The streams
// continue if that server has their position, and otherwise copy the tables again.
func (r Requests) SetSource(ctx context.Context, req *controlv1.SetImportSourceRequest) (warnings []string, _ error) {
	rec, err := r.Topo.Import(ctx, req.GetId())
	if err != nil {
		return nil, err
	}
	w, _, err := r.Topo.Workflow(ctx, req.GetId())
	if err != nil {
		return nil, err
	}
	spec, err := specOf(w)
	if err != nil {
		return nil, err
	}
	server, _, err := r.parseLogin(req.GetId(), req.GetSource())
	if err != nil {
		return nil, err
	}
	options := sourcecheck.Options{Databases: rec.GetDatabases().GetList(), ReplaceDefiners: spec.GetReplaceDefiners()}
	result, err := r.inspect(ctx, server, options)
	if err != nil {
		return nil, err
	}
	if server.GetFlavor() != rec.GetSource().GetFlavor() {
		return nil, errcode.Refused("%s runs %s, and the import's source runs %s; cancel the import and create another",
			external.Addr(server), server.GetFlavor(), rec.GetSource().GetFlavor())
	}
	if r.isStillPrimary(ctx, rec.GetSource(), result) {
		return nil, errcode.Refused("%s is another server than the import's source %s, which still accepts writes; "+
			"check the URL, or first stop that source or make it read-only",
			external.Addr(server), external.Addr(rec.GetSource()))
	}
	// A failover can lose transactions, but a mistyped URL looks the same.
	protectsCopy := rec.GetSourceServes() && !req.GetForce()
	if protectsCopy && r.isBehind(ctx, rec, server) {
		return nil, errcode.Refused("%s lacks transactions of the current source, or has other binlog positions; "+
			"if its data should replace the keyspace's copy, pass --force", external.Addr(server))
	}
	if result.NeedsWorkerAccount {
		name := cmp.Or(rec.GetSource().GetWorkerUser(), external.WorkerUser(req.GetId(), server))
		server.WorkerUser = &name
	}
	isSwitching, sameBarriers, err := r.isSwitching(ctx, rec)
	if err != nil {
		return nil, err
	}
	if err := keepsStreamUser(rec, server, isSwitching); err != nil || req.GetDryRun() {
		return result.Warnings, err
	}
	if err := createWorkerAccount(ctx, server, r.Stream, options.Databases, result); err != nil {
		return nil, preflight.Report(err)
	}
	return result.Warnings, r.Topo.UpdateImport(ctx, req.GetId(), func(rec *topov1.Import) error {
		// The cutover has blocked the writes of one server, and gateways would find another open.
		if isSwitching && external.Addr(server) != external.Addr(rec.GetSource()) {
			return errcode.Refused("import %s is switching traffic; try again when that has ended", req.GetId())
		}
		if err := keepsStreamUser(rec, server, isSwitching); err != nil {
			return err
		}
		rec.Source = server
		return nil
	}, sameBarriers...)
}

// isSwitching reports whether a cutover has begun and has not switched the writes yet. No other
// cutover can begin while unchanged holds.
func (r Requests) isSwitching(ctx context.Context, rec *topov1.Import) (_ bool, unchanged []topo.Cmp, _ error) {
	d, err := r.Topo.Database(ctx, rec.GetDatabases().GetList()[0])
	if errors.Is(err, topo.ErrNotFound) { // the import has not created it yet, or has dropped it
		return false, nil, nil
	}
	if err != nil {
		return false, nil, err
	}
	unchanged = []topo.Cmp{{Key: topo.VSchemaKey(d.Keyspace, d.Name), Revision: d.VSchemaRevision}}
	if !d.Barriers.HasOwn(rec.GetWorkflow(), vschema.DDLBarrier) {
		return false, unchanged, nil
	}
	// The barrier outlasts the switch, and the remaining steps may need another source.
	w, _, err := r.Topo.Workflow(ctx, rec.GetWorkflow())
	if err != nil {
		return false, nil, err
	}
	current, err := r.Topo.Import(ctx, rec.GetWorkflow())
	leavesSource := w.GetOperation().GetName() == movement.Switch
	return current.GetSourceServes() == leavesSource, unchanged, err
}

// keepsStreamUser refuses a login that the write blocks on the source would not exempt.
func keepsStreamUser(rec *topov1.Import, next *topov1.ExternalServer, isSwitching bool) error {
	hasWriteBlocks := !rec.GetSourceServes() || isSwitching
	if hasWriteBlocks && external.SessionUser(next) != external.SessionUser(rec.GetSource()) {
		return errcode.Refused("the write blocks on the source admit only the account %s; keep that user name, "+
			"or first run `pelorus workflow reverse-traffic`", external.SessionUser(rec.GetSource()))
	}
	return nil
}

// isStillPrimary reports whether the current source takes writes, and is not the server that would
// replace it. No failover has happened then. Gateways would send the applications to other data,
// and the streams would replace the copy with it. Positions cannot decide this, because a promoted
// replica may lack transactions, and has other positions if GTIDs are off.
func (r Requests) isStillPrimary(ctx context.Context, current *topov1.ExternalServer, next sourcecheck.Result) bool {
	ctx, cancel := context.WithTimeout(ctx, formerSourceTimeout)
	defer cancel()
	// Its obstacles do not matter, and a server that does not answer has no identity.
	former, _ := r.inspect(ctx, proto.CloneOf(current), sourcecheck.Options{})
	return former.Identity != "" && former.Identity != next.Identity && !former.IsReplica
}

// isBehind reports whether a server is known to lack transactions of an import's source. A failure
// to find out must not delay the recovery from a failover.
func (r Requests) isBehind(ctx context.Context, rec *topov1.Import, server *topov1.ExternalServer) bool {
	conn, err := external.DialImporter(ctx, server, r.Stream, client.Config{InitSQL: move.SessionSQL()})
	if err != nil {
		return false
	}
	defer conn.Close()
	lacks, _ := directwrites.LacksRead(ctx, r.Topo, rec, conn)
	return lacks
}
