package move

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// ParentsFirst reorders table names so that parents precede their children, except within cycles.
func ParentsFirst(tables []string, keys []catalog.Reference) (out []string) {
	seen := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if seen[name] || !slices.Contains(tables, name) {
			return
		}
		seen[name] = true
		for _, k := range keys {
			if k.ChildTable == name {
				visit(k.ParentTable)
			}
		}
		out = append(out, name)
	}
	for _, name := range tables {
		visit(name)
	}
	return out
}
