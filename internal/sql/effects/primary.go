package effects

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// NeedsPrimary reports whether the stored code found so far may write, take locks, change
// connection state, or read data that is not replicated.
func (f *Finder) NeedsPrimary() bool { return f.primary || f.set.Changes() }

// IsSequenceFunction reports whether name reads or changes the state of a MariaDB sequence.
func IsSequenceFunction(name string) bool {
	return isOneOf(name, "NEXTVAL", "LASTVAL", "SETVAL", "CURRVAL")
}

func isOneOf(name string, names ...string) bool {
	return slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

// needsPrimary examines token i of stored code in k.
func (t tokens) needsPrimary(k *catalog.Keyspace, i int) bool {
	x, previous, next := t[i], t.at(i-1).Word, t.at(i+1).Word
	switch {
	case x.Word == "INSERT" || x.Word == "REPLACE":
		return next != "(" // both are also string functions
	case x.Word == "SHARE":
		return previous == "FOR" || previous == "IN"
	case next == ".":
		return isOneOf(x.Name, "information_schema", "performance_schema", "mysql", "sys")
	case previous == "." && next == "(":
		return k.Function(x.Name) == nil
	}
	return isWrite(x) || x.Word == "CALL" || x.Word == "VALUE" && next == "FOR" || IsSequenceFunction(x.Word)
}
