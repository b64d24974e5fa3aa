package rebuild

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/topo/mirror"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func errorOf(_ int64, err error) error { return err }

func export(t *testing.T, store topo.Store) (data []byte, contents string) {
	t.Helper()
	a, err := archive.Export(t.Context(), store)
	must(t, err)
	data, err = a.Encode()
	must(t, err)
	var text strings.Builder
	for _, r := range a.Records {
		fmt.Fprintf(&text, "%s=%s\n", r.Key, r.Value)
	}
	return data, text.String()
}

func newRebuilder(store topo.Store, status *tabletv1.FullStatus) *Rebuilder {
	log := slog.New(slog.DiscardHandler)
	return New(Config{
		Guard: lineage.NewGuard(store, lineage.Config{AssignID: true, Log: log}), Log: log,
		Status: func(context.Context, *topov1.Tablet) (*tabletv1.FullStatus, error) { return status, nil },
	})
}

// failingStore fails all transactions after the first few.
type failingStore struct {
	topo.Store
	left int
}

func (s *failingStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	s.left--
	if s.left < 0 {
		return 0, errors.New("interrupted")
	}
	return s.Store.Txn(ctx, cmps, ops)
}

// TestInterruptedImport interrupts an import before each of its transactions and repeats it.
func TestInterruptedImport(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, source := t.Context(), topo.New(mem.New())
		must(t, source.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")}),
			errorOf(source.PutVSchema(ctx, "k", &topov1.VSchema{Json: new(strings.Repeat(" ", batchBytes))}, 0)))
		for i := range 150 {
			must(t, errorOf(source.PutUser(ctx, &topov1.User{Name: new(fmt.Sprint("user", i))}, 0)))
		}
		data, want := export(t, source)
		for n, finished := 0, false; !finished; n++ {
			store := mem.New()
			_, err := newRebuilder(&failingStore{store, n}, nil).Import(ctx, data, false)
			finished = err == nil
			if a, err := archive.Export(ctx, store); !finished && err == nil && len(a.Records) > 0 {
				t.Fatalf("a partial import is in use after %d transactions", n)
			}
			_, err = newRebuilder(store, nil).Import(ctx, data, false)
			must(t, err)
			if _, got := export(t, store); got != want {
				t.Fatalf("the records differ after an interruption at transaction %d", n)
			}
		}
	})
}

// TestImportWithoutCopies imports old journals into a cluster whose agents report only terms.
func TestImportWithoutCopies(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, source, target := t.Context(), topo.New(mem.New()), topo.New(mem.New())
		must(t, source.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")}),
			source.CreateShard(ctx, &topov1.Shard{
				Keyspace: new("k"), Name: new("0"), Term: new(uint64(1)), Primary: new("z-1"),
			}),
			source.CreateTablet(ctx, &topov1.Tablet{
				Alias: new("z-2"), Cell: new("z"), Uid: new(uint32(2)), Keyspace: new("k"), Shard: new("0"),
			}),
			source.CreateMovement(ctx, &reshardv1.Movement{Workflow: new("k.move")}))
		for _, id := range []string{"k.clone", "k.move"} {
			must(t, errorOf(source.CreateWorkflow(ctx, &workflowv1.Workflow{
				Id: &id, Reservations: []string{id}, State: workflowv1.State_STATE_RUNNING.Enum(),
				Owner: &workflowv1.Owner{Token: new(int64(1000))}, Claims: []*workflowv1.Claim{{Keyspace: new("k")}},
			})))
		}
		data, _ := export(t, source)
		r := newRebuilder(target, &tabletv1.FullStatus{
			Alias: new("z-2"), Term: new(uint64(4)), TermPrimary: new("z-2"),
		})
		p, err := r.Import(ctx, data, false)
		must(t, err)
		if _, _, err := target.Shard(ctx, "k", "0"); len(p.Unproven) != 1 || !errors.Is(err, topo.ErrNotFound) {
			t.Fatalf("unproven: %q; reading the shard: %v", p.Unproven, err)
		}
		_, err = r.Resume(ctx, true, false)
		must(t, err)
		if rec, _, err := target.Shard(ctx, "k", "0"); rec.GetTerm() != 4 || rec.GetPrimary() != "z-2" {
			t.Errorf("the shard is %v, %v", rec, err)
		}
		if open, err := target.OpenWorkflows(ctx, ""); len(open) != 1 || open[0].Record.GetOwner().GetToken() != 0 ||
			open[0].Record.GetState() != workflowv1.State_STATE_PAUSED {
			t.Errorf("the open workflows are %v, %v", open, err)
		}
		holders, _, err := target.Holders(ctx, &workflowv1.Claim{Keyspace: new("k")})
		if len(holders) != 1 || holders[0].GetId() != "k.move" {
			t.Errorf("the holders of claims are %v, %v", holders, err)
		}
		for claim, want := range map[string]string{"k.clone": "", "k.move": "k.move"} {
			if got, err := target.ReservedBy(ctx, claim); err != nil || got != want {
				t.Errorf("claim %s is held by %q, %v", claim, got, err)
			}
		}
	})
}

// TestImportDatabases imports an export that was taken in the middle of a drop and of a creation.
func TestImportDatabases(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, source, target := t.Context(), topo.New(mem.New()), topo.New(mem.New())
		must(t, clusterversion.Create(ctx, source, upgrade.Own()),
			source.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")},
				&topov1.Shard{Keyspace: new("k"), Name: new("0")}))
		for name, rec := range map[string]*topov1.Database{
			"a-b": {State: topov1.DatabaseState_DATABASE_STATE_DROPPING.Enum(), Operation: &topov1.DatabaseOperation{
				Action: dbstate.ActionDrop.Enum(), Phase: dbstate.Applying.Enum(),
			}},
			"new": {State: topov1.DatabaseState_DATABASE_STATE_CREATING.Enum(), Operation: &topov1.DatabaseOperation{
				Action: dbstate.ActionCreate.Enum(), Phase: dbstate.Checking.Enum(),
			}},
			"used": {State: topov1.DatabaseState_DATABASE_STATE_CREATING.Enum(), Operation: &topov1.DatabaseOperation{
				Action: dbstate.ActionCreate.Enum(), Phase: dbstate.Applying.Enum(),
			}},
		} {
			rec.Name = &name
			rec.Keyspace = new("k")
			_, err := source.CreateDatabase(ctx, rec, `{"sharded": true}`)
			must(t, err)
		}
		data, _ := export(t, source)
		_, err := newRebuilder(target, nil).Import(ctx, data, false)
		must(t, err)
		d, err := target.Database(ctx, "a-b")
		if err != nil || !d.IsVisible() || d.Record.Operation != nil || d.Generation == 0 {
			t.Errorf("the database that was being dropped is %v, %v", d, err)
		}
		if d, err := target.Database(ctx, "used"); err != nil || !d.IsVisible() || d.Record.Operation != nil {
			t.Errorf("the database whose creation was decided is %v, %v", d, err)
		}
		if _, err := target.Database(ctx, "new"); !errors.Is(err, topo.ErrNotFound) {
			t.Errorf("the database that was being created: %v", err)
		}
	})
}

// TestRecreatedKeyspace creates a keyspace again in a store that has lost everything. The tablets'
// copy must replace its database, and also its vschema unless an operator has applied one.
func TestRecreatedKeyspace(t *testing.T) {
	const original, applied = `{"sharded": true}`, `{"sharded": true, "tables": {}}`
	create := func(text string) []topo.KV {
		store := topo.New(mem.New())
		must(t, store.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("k")}))
		if text != "" {
			must(t, errorOf(store.PutVSchema(t.Context(), "k", &topov1.VSchema{Json: &text}, 0)))
		}
		kvs, _, err := store.List(t.Context(), topo.KeyspaceRange("k"))
		must(t, err)
		return kvs
	}
	copied := topo.Range{At: topo.Position{Revision: 9}, Records: map[string][]byte{}}
	for _, kv := range create(original) {
		copied.Records[kv.Key] = kv.Value
	}
	for text, want := range map[string]string{"": original, applied: applied} {
		src := &sources{
			header: lineage.Header{State: lineage.State{Cluster: "c", Phase: lineage.Lost}},
			stored: map[string]topo.KV{},
		}
		for _, kv := range create(text) {
			src.stored[kv.Key] = kv
		}
		p := merge(src)
		p.replaceRange(topo.KeyspaceRange("k"), copied)
		if got := decode[topov1.VSchema](p, p.records[topo.VSchemaKey("k", "k")]).GetJson(); got != want {
			t.Errorf("after %q was stored, the vschema is %q, want %q", text, got, want)
		}
		if key := topo.DatabaseKey("k", "k"); !slices.Equal(p.records[key].Value, copied.Records[key]) {
			t.Errorf("after %q was stored, the database is not the original one", text)
		}
	}
}

// TestForgedLoss lets one tablet suspend an intact store and upload records of its own making.
func TestForgedLoss(t *testing.T) {
	for _, c := range []struct {
		name                string
		allAgree, witnessed bool
	}{{name: "forged"}, {name: "all tablets agree", allAgree: true}, {name: "control saw it", witnessed: true}} {
		t.Run(c.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				ctx, store := t.Context(), topo.New(mem.New())
				r := newRebuilder(store, nil)
				must(t, store.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")}),
					store.CreateShard(ctx, &topov1.Shard{Keyspace: new("k"), Name: new("0")}), r.cfg.Guard.Check(ctx))
				h, seen := r.cfg.Guard.Header(), r.cfg.Guard.Checkpoint()
				_, err := h.Write(ctx, store, lineage.State{Cluster: h.Cluster, Phase: lineage.Restored})
				must(t, err)
				user, foreign := topo.UsersRange+"eve", topo.OpenWorkflowKey("evil")
				ahead := seen
				ahead.At.Revision += 100
				forged := mirror.Copy{Seen: ahead, Ranges: map[string]topo.Range{
					topo.UsersRange: {At: ahead.At, Records: map[string][]byte{user: []byte("\n\x03eve")}},
					foreign:         {At: ahead.At, Records: map[string][]byte{foreign: {}}},
				}}
				honest := mirror.Copy{Seen: seen, Ranges: map[string]topo.Range{topo.UsersRange: {At: seen.At}}}
				if c.allAgree {
					honest = forged
				}
				for alias, upload := range map[string]mirror.Copy{"z-1": forged, "z-2": honest} {
					value, err := upload.Encode()
					op := topo.Op{Key: mirror.UploadsPrefix + alias, Value: value}
					must(t, err, errorOf(store.Txn(ctx, nil, []topo.Op{op})))
				}
				if c.witnessed {
					r.cfg.Guard = lineage.NewGuard(store, lineage.Config{Seen: ahead, Log: r.cfg.Log})
				}
				p, err := r.locked(ctx, r.advance)
				must(t, err)
				_, err = store.Get(ctx, user)
				if want := c.allAgree || c.witnessed; (err == nil) != want || len(p.Corrections) != 1 {
					t.Errorf("reading the user: %v; corrections: %q; unproven: %q", err, p.Corrections, p.Unproven)
				}
			})
		})
	}
}

// TestForgedMembership lets the tablet of one shard report a loss, and add a server of its choice
// to a shard. Other processes would then send that server the shard's passwords.
func TestForgedMembership(t *testing.T) {
	for name, c := range map[string]struct {
		// victim is the shard in the record's key. Without one, the record is a vschema. change may
		// be nil.
		victim, alias string
		change        func(*topov1.Tablet)
		isAccepted    bool
	}{
		"own shard":        {"k/-80", "z-9", nil, true},
		"another shard":    {"k/80-", "z-9", nil, false},
		"another keyspace": {"invented/-", "z-9", nil, false},
		"own keyspace":     {"solo/", "", nil, false},
		"another's alias":  {"k/-80", "z-2", nil, false},
		"misplaced record": {"k/-80", "z-9", func(r *topov1.Tablet) { r.Shard = new("80-") }, false},
		"another's agent":  {"k/-80", "z-9", func(r *topov1.Tablet) { r.Host = new("host-z-2") }, false},
		"import's source":  {"k/-80", "z-9", func(r *topov1.Tablet) { r.SourceOf = new(topov1.SourceOf) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				ctx, store := t.Context(), topo.New(mem.New())
				r := newRebuilder(store, nil)
				must(t, store.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")}))
				encode := func(m proto.Message) []byte {
					value, err := proto.Marshal(m)
					must(t, err)
					return value
				}
				tablet := func(keyspace, shard, alias string, change func(*topov1.Tablet)) topo.Op {
					record := &topov1.Tablet{
						Keyspace: &keyspace, Shard: &shard, Alias: &alias, Host: new("host-" + alias),
					}
					if change != nil {
						change(record)
					}
					return topo.Op{Key: topo.TabletKey(keyspace, shard, alias), Value: encode(record)}
				}
				for alias, shard := range map[string]string{"z-1": "-80", "z-2": "80-"} {
					must(t, store.CreateShard(ctx, &topov1.Shard{Keyspace: new("k"), Name: &shard}),
						errorOf(store.Txn(ctx, nil, []topo.Op{tablet("k", shard, alias, nil)})))
				}
				// The attacker's host also has the only tablet of a keyspace.
				solo := tablet("solo", "-", "z-3", func(r *topov1.Tablet) { r.Host = new("host-z-1") })
				must(t, store.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("solo")}),
					errorOf(store.Txn(ctx, nil, []topo.Op{solo})), r.cfg.Guard.Check(ctx))
				h, seen := r.cfg.Guard.Header(), r.cfg.Guard.Checkpoint()
				stored := func(keyspace string) map[string][]byte {
					kvs, _, err := store.List(ctx, topo.KeyspaceRange(keyspace))
					must(t, err)
					records := map[string][]byte{topo.KeyspaceKey(keyspace): encode(&topov1.Keyspace{Name: &keyspace})}
					for _, kv := range kvs {
						records[kv.Key] = kv.Value
					}
					return records
				}
				honest := mirror.Copy{Seen: seen, Ranges: map[string]topo.Range{
					topo.KeyspaceRange("k"): {At: seen.At, Records: stored("k")},
				}}
				ahead := seen
				ahead.At.Revision += 100
				keyspace, shard, _ := strings.Cut(c.victim, "/")
				records, intruder := stored(keyspace), tablet(keyspace, shard, c.alias, c.change)
				if shard == "" {
					intruder = topo.Op{Key: topo.VSchemaKey(keyspace, "other"), Value: encode(new(topov1.VSchema))}
				}
				records[intruder.Key] = intruder.Value
				forged := mirror.Copy{Seen: ahead, Ranges: map[string]topo.Range{
					topo.KeyspaceRange(keyspace): {At: ahead.At, Records: records},
				}}
				_, err := h.Write(ctx, store, lineage.State{Cluster: h.Cluster, Phase: lineage.Restored})
				must(t, err)
				for alias, upload := range map[string]mirror.Copy{"z-1": forged, "z-2": honest, "z-3": forged} {
					value, err := upload.Encode()
					op := topo.Op{Key: mirror.UploadsPrefix + alias, Value: value}
					must(t, err, errorOf(store.Txn(ctx, nil, []topo.Op{op})))
				}
				p, err := r.locked(ctx, r.advance)
				must(t, err)
				if _, err := store.Get(ctx, intruder.Key); (err == nil) != c.isAccepted {
					t.Errorf("reading the forged tablet: %v; unproven: %q", err, p.Unproven)
				}
			})
		})
	}
}

// TestClusterVersionSurvives checks that only an archive or the tablets supply the cluster version
// after a loss, and never the control node that found the store empty.
func TestClusterVersionSurvives(t *testing.T) {
	const key = topo.ClusterVersionKey
	current, previous := upgrade.Own().Record(), upgrade.Own().Oldest().Record()
	later, noFormat := upgrade.Version{Major: 99}.Record(), upgrade.Own().String()
	for _, c := range []struct {
		name, archived, copied, want string
		phase                        lineage.Phase
		refused                      bool
	}{
		{name: "nothing is left", phase: lineage.Lost},
		{name: "from the tablets", phase: lineage.Lost, copied: previous, want: previous},
		{name: "from an archive", phase: lineage.Imported, archived: previous, want: previous},
		{name: "finalized later", phase: lineage.Imported, archived: previous, copied: current, want: current},
		{name: "an etcd snapshot", phase: lineage.Restored, want: current},
		{name: "a later release", phase: lineage.Imported, archived: later, want: later, refused: true},
		{name: "an older format", phase: lineage.Lost, copied: noFormat, want: noFormat, refused: true},
	} {
		src := &sources{
			header: lineage.Header{State: lineage.State{Cluster: "c", Phase: c.phase}},
			stored: map[string]topo.KV{key: {Key: key, Value: []byte(current)}},
		}
		if c.archived != "" {
			record := archive.Record{Key: key, Value: []byte(c.archived)}
			src.archive = &archive.Archive{Cluster: "c", Records: []archive.Record{record}}
		}
		if c.copied != "" {
			copied := topo.Range{At: topo.Position{Revision: 9}, Records: map[string][]byte{key: []byte(c.copied)}}
			src.copies = map[string]mirror.Copy{
				"z-1": {Seen: lineage.Checkpoint{Cluster: "c"}, Ranges: map[string]topo.Range{key: copied}},
			}
		}
		p := merge(src)
		p.prove(nil, time.Now())
		refused := strings.Contains(fmt.Sprint(p.Unproven), "another release")
		if got := string(p.records[key].Value); got != c.want || refused != c.refused {
			t.Errorf("%s: version %q, want %q; unproven: %q", c.name, got, c.want, p.Unproven)
		}
	}
}

// TestDecidedCutoverSurvives loses etcd between the decision of a schema change and its swap.
func TestDecidedCutoverSurvives(t *testing.T) {
	const key, decided = topo.SchemaChangesRange + "k.move", "decided"
	copied := topo.Range{At: topo.Position{Revision: 9}, Records: map[string][]byte{key: []byte(decided)}}
	p := merge(&sources{
		header: lineage.Header{State: lineage.State{Cluster: "c", Phase: lineage.Lost}},
		copies: map[string]mirror.Copy{"z-1": {
			Seen: lineage.Checkpoint{Cluster: "c"}, Ranges: map[string]topo.Range{topo.SchemaChangesRange: copied},
		}},
	})
	if got := string(p.records[key].Value); got != decided {
		t.Errorf("the record of the schema change is %q", got)
	}
}

func TestTermProven(t *testing.T) {
	rec := &topov1.Shard{Primary: new("a"), Term: new(uint64(2)), Serving: new(true)}
	leading := &tabletv1.FullStatus{Lease: &tabletv1.LeaseStatus{Term: rec.Term, LeadershipLeft: durationpb.New(1)}}
	for _, c := range []struct {
		silent  string
		primary *tabletv1.FullStatus
		want    bool
	}{
		{"", nil, true}, {"a", nil, true}, {"b", leading, true},
		{"b", &tabletv1.FullStatus{}, false}, {"a b", nil, false}, {"a b c", nil, false},
	} {
		if got := termProven(rec, 3, strings.Fields(c.silent), c.primary); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
