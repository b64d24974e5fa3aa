package move

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// ParentsFirst reorders table names so that parents precede their children, except within cycles.
func ParentsFirst(tables []string, keys []catalog.Reference) (out []string) {
	parents := map[string][]string{}
	for _, k := range keys {
		parents[k.ChildTable] = append(parents[k.ChildTable], k.ParentTable)
	}
	unvisited := NameSet(tables)
	var visit func(name string)
	visit = func(name string) {
		if !unvisited[name] {
			return
		}
		delete(unvisited, name)
		for _, parent := range parents[name] {
			visit(parent)
		}
		out = append(out, name)
	}
	for _, name := range tables {
		visit(name)
	}
	return out
}
