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
	values words
}

// partitionList returns the method of a RANGE or LIST partitioning, and its partitions.
func partitionList(w words) (method string, list []partition) {
	at := w.find("(", "PARTITION")
	if kind := w.at(2).Word; kind != "RANGE" && kind != "LIST" {
		return "", nil
	}
	inside, _ := w.from(at).group()
	for _, p := range inside.items() {
		end := min(p.find("ENGINE"), p.find("COMMENT"), p.find("(", "SUBPARTITION"))
		list = append(list, partition{element{p.at(1).Name, p, p.key()}, p.upto(end).from(2)})
	}
	return w.upto(at).key(), list
}

// partitions prefers the statements that touch only the partitions that differ. Otherwise it
// partitions the table again, which keeps all rows or fails.
func (a *alteration) partitions() {
	switch {
	case a.old.partitioning.key() == a.next.partitioning.key():
		return
	case len(a.next.partitioning) == 0:
		a.repartition = "REMOVE PARTITIONING"
		return
	}
	oldMethod, old := partitionList(a.old.partitioning)
	method, next := partitionList(a.next.partitioning)
	isRange := a.next.partitioning.at(2).Word == "RANGE"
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
		definitions = append(definitions, p.text.String())
	}
	added := "(" + strings.Join(definitions, ", ") + ")"
	switch {
	case method != oldMethod || len(old) == 0 || len(next) == 0 || same < len(old) &&
		(!isRange || same == len(next) || old[len(old)-1].values.key() != next[len(next)-1].values.key()):
		a.repartition = a.next.partitioning.String()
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
	values := func(p partition) (keys []string) {
		list, _ := p.values.group()
		for _, item := range list.items() {
			keys = append(keys, item.key())
		}
		return keys
	}
	for _, p := range old {
		if p.values.has("DEFAULT") || slices.ContainsFunc(next, func(q partition) bool {
			return q.name == p.name || q.values.has("DEFAULT") ||
				slices.ContainsFunc(values(p), func(v string) bool { return slices.Contains(values(q), v) })
		}) {
			rest = append(rest, p)
		} else {
			dropped = append(dropped, p)
		}
	}
	return dropped, rest
}
