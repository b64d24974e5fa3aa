package stored

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// Scope describes a movement.
type Scope struct {
	// From and To are the names of the databases. Tables lists the moved tables.
	From, To string
	Tables   []string
	// Everything also moves the objects that use no table.
	Everything bool
	// SameDatabase is true if clients know the source and the targets as one database.
	SameDatabase bool
	// Known holds the objects that moved earlier, which keep moving.
	Known map[ID]*reshardv1.MovedObject
	// MovesDatabase, if set, reports whether another database moves too, so that objects may use
	// it.
	MovesDatabase func(name string) bool
}

// Selection is the result of Select.
type Selection struct {
	// Objects lists the objects to move. Each view follows those that it uses.
	Objects []*Object
	// Shared holds those that the source also keeps. They use no table.
	Shared map[ID]bool
	// Databases lists the other moved databases that an object uses, directly or through others.
	Databases map[ID][]string
	Obstacles []*reshardv1.Obstacle
}

// node is an object with the others that it uses directly.
type node struct {
	*Object
	uses
	needs []*node
}

// closure returns n and everything that it uses, with each object after those that it uses.
func (n *node) closure(seen map[*node]bool, out []*node) []*node {
	if seen[n] {
		return out
	}
	seen[n] = true
	for _, other := range n.needs {
		out = other.closure(seen, out)
	}
	return append(out, n)
}

// movedDatabases returns the value of Selection.Databases for n, sorted.
func (n *node) movedDatabases(scope Scope) (names []string) {
	for _, used := range n.closure(map[*node]bool{}, nil) {
		names = append(names, used.qualifiers...)
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !scope.moves(name) })
}

func (s Scope) moves(database string) bool {
	return s.MovesDatabase != nil && s.MovesDatabase(database)
}

// mayMoveSequence reports whether all users of a sequence will find it on the targets. Two copies
// in use would hand out the same values.
func (s Scope) mayMoveSequence(o *Object, source *tabletv1.ReadObjectsResponse) bool {
	if s.SameDatabase || s.Known[IDOf(o)] != nil {
		return true
	}
	stays := func(table string) bool { return !slices.Contains(s.Tables, table) }
	return s.Everything && !slices.ContainsFunc(source.GetTables(), stays)
}

// Select finds the objects that move with the tables. An object moves if it uses one of them,
// directly or through other objects. It cannot move if it also uses a table that stays.
func Select(source *tabletv1.ReadObjectsResponse, scope Scope) Selection {
	nodes := make([]*node, len(source.GetObjects()))
	for i, o := range source.GetObjects() {
		nodes[i] = &node{Object: o, uses: usesOf(o, scope.From)}
	}
	direct := map[*node][]string{}
	for _, n := range nodes {
		for _, other := range nodes {
			if n != other && n.mentions(other.Object) {
				n.needs = append(n.needs, other)
			}
		}
		for _, table := range source.GetTables() {
			if table == n.GetTable() || n.mentionsTable(table) {
				direct[n] = append(direct[n], table)
			}
		}
	}
	s := Selection{Shared: map[ID]bool{}, Databases: map[ID][]string{}}
	tableFree, moving, staying := map[*node]bool{}, map[*node]bool{}, map[*node]bool{}
	var order []*node
	for _, n := range nodes {
		var moved, left []string
		for _, used := range n.closure(map[*node]bool{}, nil) {
			for _, table := range direct[used] {
				if slices.Contains(scope.Tables, table) {
					moved = append(moved, table)
				} else {
					left = append(left, table)
				}
			}
		}
		switch tableFree[n] = moved == nil && left == nil; {
		case n.GetKind() == Sequence && !scope.mayMoveSequence(n.Object, source): // it stays
		case moved != nil && left != nil:
			slices.Sort(left)
			s.refuse(n, fmt.Sprintf("it uses table %s, which moves, and %s, which stays", moved[0],
				strings.Join(slices.Compact(left), ", ")),
				"move those tables in the same workflow, or drop the "+strings.ToLower(n.GetKind()))
		case moved != nil, tableFree[n] && (scope.Everything || scope.Known[IDOf(n)] != nil):
			order = n.closure(moving, order)
		default:
			n.closure(staying, nil)
		}
	}
	for _, n := range order {
		if s.check(n, source, scope) {
			s.Objects = append(s.Objects, n.Object)
		}
		if used := n.movedDatabases(scope); len(used) > 0 {
			s.Databases[IDOf(n)] = used
		}
		s.Shared[IDOf(n)] = tableFree[n] && (!scope.Everything || staying[n])
		if known := scope.Known[IDOf(n)]; known != nil {
			s.Shared[IDOf(n)] = tableFree[n] && known.GetShared()
		}
		if IsSequence(n.Object) { // only one side may use it
			s.Shared[IDOf(n)] = false
		}
	}
	return s
}

func (s *Selection) refuse(o Named, problem, fix string) {
	s.Obstacles = append(s.Obstacles, &reshardv1.Obstacle{Object: new(Describe(o)), Problem: &problem, Fix: &fix})
}

// check reports whether an object can be created in another database, and otherwise refuses it.
func (s *Selection) check(n *node, source *tabletv1.ReadObjectsResponse, scope Scope) bool {
	foreign := slices.IndexFunc(n.qualifiers, func(name string) bool {
		return slices.Contains(source.GetDatabases(), name) && !scope.moves(name)
	})
	system := slices.IndexFunc(n.qualifiers, func(name string) bool {
		return name == "mysql" || name == "performance_schema" || name == "sys"
	})
	switch {
	case n.GetKind() == Sequence && !scope.mayMoveSequence(n.Object, source):
		s.refuse(n, "an object that moves uses it, and it moves only with all tables of its database",
			"move all tables, or drop that object")
	case n.GetKind() == Sequence && len(n.GetSql()) == 0 && n.GetProblem() == "":
		s.refuse(n, "the agent does not report its definition", "upgrade the agent")
	case strings.HasPrefix(n.GetKind(), "PACKAGE"):
		s.refuse(n, "gateways cannot route calls into a package", "replace it with separate routines")
	case n.GetProblem() != "":
		s.refuse(n, "the server cannot show it: "+n.GetProblem(), "repair or drop it")
	case MixesCharsets(n.Object):
		s.refuse(n, ddl.MixedCharsetsProblem, ddl.MixedCharsetsFix)
	case foreign >= 0:
		s.refuse(n, "it uses database "+n.qualifiers[foreign]+", which the target servers do not have",
			"move what it uses into database "+scope.From+", or drop it")
	case system >= 0 && !strings.HasPrefix(n.GetDefiner(), flavor.UserAccountPrefix):
		s.refuse(n, "it uses database "+n.qualifiers[system]+", on which its new definer has no privileges",
			"remove that part, or drop it")
	case scope.From != scope.To && slices.ContainsFunc(n.dynamic, func(text string) bool {
		return strings.Contains(strings.ReplaceAll(text, "`", ""), scope.From+".")
	}):
		s.refuse(n, "its dynamic SQL names database "+scope.From+", which is called "+scope.To+" on the targets",
			"remove the database name from its strings")
	default:
		return true
	}
	return false
}

// Names returns the Destination.Names of a database.
func Names(source *tabletv1.ReadObjectsResponse) map[string]bool {
	out := map[string]bool{}
	for _, name := range source.GetTables() {
		out[strings.ToLower(name)] = true
	}
	for _, o := range source.GetObjects() {
		out[strings.ToLower(o.GetName())] = true
	}
	return out
}
