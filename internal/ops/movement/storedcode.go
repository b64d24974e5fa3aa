package movement

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// checkStoredCode returns an obstacle for all stored code that would not work on managed MariaDB
// servers: a function that routineddl.Check refuses, and imported code that needs another engine.
// On any flavor, it refuses imported code that a gateway would refuse for a reserved name.
func checkStoredCode(
	ctx context.Context, find shards.PrimaryFinder, part *reshardv1.Movement, plan *objectPlan, isImport bool,
) error {
	var obstacles []error
	for _, o := range plan.Objects {
		mode := parse.Mode{MariaDB: true, Version: parse.AnyVersion}.WithSQLMode(o.GetSqlMode())
		if name := reserved.NameIn(o.GetSql(), mode); isImport && name != "" {
			return preflight.Obstacle(stored.Describe(o), "it uses the name "+name+", which is reserved for Pelorus",
				"create it again with another name in that place")
		}
		if routineddl.Check(o.GetSql(), mode) != nil {
			obstacles = append(obstacles, preflight.Obstacle(stored.Describe(o),
				"it has SQL SECURITY INVOKER, so MariaDB could call it with the privileges of Pelorus' own accounts",
				"create it again with SQL SECURITY DEFINER, and without the word INVOKER"))
		}
		if isImport && insistsOnOtherEngine(o, mode) {
			obstacles = append(obstacles, preflight.Obstacle(stored.Describe(o),
				"it names a storage engine other than InnoDB, and has the sql_mode NO_ENGINE_SUBSTITUTION",
				"create it again without the ENGINE clause, or without that mode"))
		}
	}
	if len(obstacles) == 0 {
		return nil
	}
	target := part.GetTargets()[0]
	primary, err := find(ctx, target.GetKeyspace(), target.GetShard())
	if err != nil || primary.Tablet.GetFlavor() == "mysql" {
		return err
	}
	return errors.Join(obstacles...)
}

// Vouch is coderegistry.Vouch with a refusal as an obstacle.
func Vouch(ctx context.Context, t *topo.Topo, d coderegistry.Database, objects []*stored.Object) error {
	err := coderegistry.Vouch(ctx, t, d, objects, nil)
	if refusal, ok := errors.AsType[*coderegistry.Refusal](err); ok {
		return preflight.Obstacle(refusal.Objects,
			"the code was not defined through Pelorus, and a stolen host could have forged it", refusal.Remedy)
	}
	return err
}

// vouchFor checks the objects that a part takes from its sources. That includes the source of an
// import, which an agent reads, and whose password all agents of the keyspace have.
func (j *Job) vouchFor(ctx context.Context, part *reshardv1.Movement, objects []*stored.Object) error {
	source := part.GetSources()[0]
	if IsExternal(source) {
		known := stored.Index(part.GetObjects())
		objects = slices.Clone(objects)
		for i, o := range objects {
			if external.IsSubstitute(o.GetDefiner()) {
				objects[i] = inPlaceOfSubstitute(o, known[stored.IDOf(o)])
			}
		}
	}
	return Vouch(ctx, j.Topo, databaseOf(source), objects)
}

// inPlaceOfSubstitute returns an object as it is registered if its definer on a source is a
// substitute account. Only agents know the name of that account. The object returns to the shards
// with its original definer, or without one as the owner's. moved may be nil.
func inPlaceOfSubstitute(o *stored.Object, moved *reshardv1.MovedObject) *stored.Object {
	definer := moved.GetOriginalDefiner()
	if definer == "" || external.IsSubstitute(definer) {
		definer = external.SubstitutePrefix + "@%"
	}
	return stored.Destination{}.Translate(o, definer)
}

// withSubstitutes adds the forms in which objects that return to a source may be read there.
func withSubstitutes(part *reshardv1.Movement, objects []*stored.Object) []*stored.Object {
	known := stored.Index(part.GetObjects())
	var substituted []*stored.Object
	for _, o := range objects {
		// The code of one user must not get a record in the name of another.
		form := inPlaceOfSubstitute(o, known[stored.IDOf(o)])
		needsSubstitute := strings.HasPrefix(o.GetDefiner(), flavor.AccountPrefix)
		if o.GetMayReplaceDefiner() && (needsSubstitute || external.IsSubstitute(form.GetDefiner())) {
			substituted = append(substituted, form)
		}
	}
	return slices.Concat(objects, substituted)
}

// readSources returns the selected objects of each source of a part. first is the index of the one
// from which the plan has come.
func (r *review) readSources(
	ctx context.Context, find shards.PrimaryFinder, part *reshardv1.Movement, plan *objectPlan,
) (objects [][]*stored.Object, first int, err error) {
	if first, err = r.objectSource(ctx, part); err != nil {
		return nil, 0, err
	}
	scope := r.scope(part)
	objects = make([][]*stored.Object, len(part.GetSources()))
	objects[first] = plan.Objects
	err = cmp.Or(shards.ForEach(ctx, len(objects), func(i int) error {
		if i == first {
			return nil
		}
		other, err := r.readObjects(ctx, find, part.GetSources()[i])
		if err == nil {
			objects[i] = stored.Select(other, scope).Objects
		}
		return err
	})...)
	return objects, first, err
}

func databaseOf(e *reshardv1.MovementEnd) coderegistry.Database {
	return coderegistry.Database{Name: move.DatabaseOf(e), DBName: e.GetDatabase(), OnSource: IsExternal(e)}
}

// registrar records the objects that enter another database, or get another definer. It is safe
// for concurrent use.
type registrar struct {
	mu sync.Mutex
	// done has what the other targets of a part have registered, and need not be written again.
	done map[[3]string]bool
}

// register must precede the creation of vouched objects on a target.
func (r *registrar) register(
	ctx context.Context, t *topo.Topo, part *reshardv1.Movement, shard *reshardv1.MovementEnd, objects []*stored.Object,
) error {
	if len(objects) == 0 {
		return nil
	}
	database := databaseOf(move.EndOn(part.GetTargets(), shard))
	// Code that stays in its database keeps its record, unless it passes to the database's owner.
	if staysInDatabase := move.Reshards(part) || move.KindOf(part) == move.KindDatabase; staysInDatabase {
		records, err := coderegistry.Read(ctx, t, database.Name)
		if err != nil {
			return err
		}
		hasRecord := func(o *stored.Object) bool { return records.Has(database, o) }
		objects = slices.DeleteFunc(slices.Clone(objects), hasRecord)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	keyOf := func(o *stored.Object) [3]string { return [3]string{o.GetKind(), o.GetName(), o.GetSqlMode()} }
	var added []*stored.Object
	for _, o := range objects {
		if r.done[keyOf(o)] {
			continue
		}
		// A target replaces a collation that only the other flavor has.
		if IsExternal(part.GetSources()[0]) || IsExternal(shard) {
			o = proto.CloneOf(o)
			o.CollationConnection = nil
		}
		added = append(added, o)
	}
	if IsExternal(shard) {
		added = withSubstitutes(part, added)
	}
	if err := coderegistry.RegisterObjects(ctx, t, database, added); err != nil {
		return err
	}
	if r.done == nil {
		r.done = map[[3]string]bool{}
	}
	for _, o := range added {
		r.done[keyOf(o)] = true
	}
	return nil
}

// insistsOnOtherEngine reports whether a call of the code would fail on a server that enforces
// InnoDB.
func insistsOnOtherEngine(o *stored.Object, mode parse.Mode) bool {
	if !slices.Contains(strings.Split(o.GetSqlMode(), ","), "NO_ENGINE_SUBSTITUTION") {
		return false
	}
	tree, err := parse.Parse(o.GetSql(), mode)
	x := ddl.Of(tree)
	if err != nil || x == nil || x.Stored == nil {
		return false
	}
	substitution, err := ddl.WithInnoDB(o.GetSql(), x, mode)
	return substitution != nil || err != nil
}
