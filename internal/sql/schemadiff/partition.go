package schemadiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// partition is one element of a RANGE or LIST partitioning.
type partition struct {
	element
	bound     string   // the key of its VALUES clause
	values    []string // the keys of the items of a list
	isDefault bool
}

// partitionList returns the key of the method of a RANGE or LIST partitioning, and its partitions.
func (t *table) partitionList() (method string, list []partition) {
	p := t.partitioning
	if p == nil || p.By.Kind != "RANGE" && p.By.Kind != "LIST" {
		return "", nil
	}
	s := t.create
	for _, def := range p.Partitions {
		x := partition{
			element: element{name: def.Name.Name, text: s.textOf(def), key: s.key(def)},
			bound:   s.key(def.ValuesSpan), isDefault: def.Default,
		}
		for _, v := range def.Values {
			x.values = append(x.values, s.key(v))
		}
		list = append(list, x)
	}
	return s.key(p.MethodsSpan), list
}

func (t *table) partitioningKey() string {
	if t.partitioning == nil {
		return ""
	}
	return t.create.key(t.partitioning)
}

// partitions prefers the statements that touch only the partitions that differ. Otherwise it
// partitions the table again, which keeps all rows or fails.
func (a *alteration) partitions() {
	switch {
	case a.old.partitioningKey() == a.next.partitioningKey():
		return
	case a.next.partitioning == nil:
		a.repartition = "REMOVE PARTITIONING"
		return
	}
	oldMethod, old := a.old.partitionList()
	method, next := a.next.partitionList()
	isRange := a.next.partitioning.By.Kind == "RANGE"
	dropped, old := droppedPartitions(old, next, isRange)
	same := 0
	for same < min(len(old), len(next)) && old[same].key == next[same].key {
		same++
	}
	statement := func(clause string, destructive ...string) []Change {
		return []Change{a.next.change(alterSQL(a.next.Name, []string{clause}, ""), destructive...)}
	}
	names := func(list []partition) string {
		var out []string
		for _, p := range list {
			out = append(out, value.Ident(p.name))
		}
		return strings.Join(out, ", ")
	}
	var definitions []string
	for _, p := range next[same:] {
		definitions = append(definitions, p.text)
	}
	added := "(" + strings.Join(definitions, ", ") + ")"
	sameMethod := method == oldMethod && len(old) > 0 && len(next) > 0
	// REORGANIZE must keep the total range of the partitions that it replaces.
	canReorganize := func() bool {
		return isRange && same < len(next) && old[len(old)-1].bound == next[len(next)-1].bound
	}
	switch {
	case !sameMethod, same < len(old) && !canReorganize():
		a.repartition = a.next.create.textOf(a.next.partitioning)
		return
	case same < len(old):
		a.after = statement("REORGANIZE PARTITION " + names(old[same:]) + " INTO " + added)
	case same < len(next):
		a.after = statement("ADD PARTITION " + added)
	}
	if dropped != nil {
		a.before = statement("DROP PARTITION "+names(dropped),
			fmt.Sprintf("drops the rows in partition %s", strings.ReplaceAll(names(dropped), "`", "")))
	}
}

// droppedPartitions returns the partitions whose rows the new list has given up, and the others.
// Those are the oldest ranges, if the new list starts with a later one, or the lists whose values
// no longer occur.
func droppedPartitions(old, next []partition, isRange bool) (dropped, rest []partition) {
	if isRange {
		at := slices.IndexFunc(old, func(p partition) bool { return len(next) > 0 && p.key == next[0].key })
		if at <= 0 {
			return nil, old
		}
		return old[:at], old[at:]
	}
	for _, p := range old {
		mayTakeRows := func(q partition) bool {
			sharesValue := slices.ContainsFunc(p.values, func(v string) bool { return slices.Contains(q.values, v) })
			return q.name == p.name || q.isDefault || sharesValue
		}
		if p.isDefault || slices.ContainsFunc(next, mayTakeRows) {
			rest = append(rest, p)
		} else {
			dropped = append(dropped, p)
		}
	}
	return dropped, rest
}
