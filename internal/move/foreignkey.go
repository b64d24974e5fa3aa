package move

import "slices"

// Action is what a foreign key does to child rows when their parent changes.
type Action uint8

// Actions. InnoDB treats SET DEFAULT like RESTRICT.
const (
	NoAction Action = iota
	Cascade
	SetNull
)

// ParseAction parses a rule in information_schema.REFERENTIAL_CONSTRAINTS.
func ParseAction(rule string) Action {
	return map[string]Action{"CASCADE": Cascade, "SET NULL": SetNull}[rule]
}

// ForeignKey is a foreign key between two tables of a database.
type ForeignKey struct {
	Name, Child, Parent    string
	Columns, ParentColumns []string
	OnDelete, OnUpdate     Action
}

// ParentsFirst reorders table names so that parents precede their children, except within cycles.
func ParentsFirst(tables []string, keys []ForeignKey) (out []string) {
	seen := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if seen[name] || !slices.Contains(tables, name) {
			return
		}
		seen[name] = true
		for _, k := range keys {
			if k.Child == name {
				visit(k.Parent)
			}
		}
		out = append(out, name)
	}
	for _, name := range tables {
		visit(name)
	}
	return out
}
