package redo

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
)

// Each shard counts the rows that transactions have moved to it. A row's table selects a group of
// counters, and the row's identity a slot in that group. Tables and rows that share a slot only
// make a statement run again. See "Finding a row that moves" in docs/design/writes.md.

const (
	arrivalTable = "_pelorus.arrival"
	// These two bound the size of arrivalTable, however many tables come and go.
	arrivalGroups = 4096
	slotsPerGroup = 256
)

// firstSlot returns the first slot of a table, which is named as "database.table".
func firstSlot(table string) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(strings.ToLower(table))) // it never fails
	return int(h.Sum32()%arrivalGroups) * slotsPerGroup
}

// ArrivalSlot returns the slot of a row. identity has values that the row keeps when it moves.
func ArrivalSlot(table string, identity [][]byte) int {
	h := fnv.New32a()
	for _, v := range identity {
		_, _ = h.Write(v) // it never fails
	}
	return firstSlot(table) + int(h.Sum32()%slotsPerGroup)
}

// CountArrivals returns the statement that increments the counters of some slots, or "" if there
// are none.
func CountArrivals(slots []int) string {
	if len(slots) == 0 {
		return ""
	}
	var rows []string
	for _, slot := range slices.Sorted(slices.Values(slots)) { // so that two statements cannot deadlock
		rows = append(rows, fmt.Sprintf("(%d, 1)", slot))
	}
	return "INSERT INTO " + arrivalTable + " (slot, n) VALUES " + strings.Join(rows, ", ") +
		" ON DUPLICATE KEY UPDATE n = n + 1"
}

// SelectArrivals returns a query for the counters of one or more tables. Its one column has a slot,
// a space and that slot's count. A slot without a row has counted nothing.
func SelectArrivals(tables []string) string {
	var ranges []string
	for _, table := range tables {
		first := firstSlot(table)
		ranges = append(ranges, fmt.Sprintf("slot BETWEEN %d AND %d", first, first+slotsPerGroup-1))
	}
	return "SELECT CONCAT(slot, ' ', n) FROM " + arrivalTable + " WHERE " + strings.Join(ranges, " OR ")
}
