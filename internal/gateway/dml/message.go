package dml

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// The protocol has no fields for the row, column and key that an error concerns. Servers report
// them only in prose. This file is the one place that reads it. For row counts, see
// exec.InfoCounts.

// MatchedNoRow reports whether the response to an UPDATE says that no row matched its condition. It
// is false for a response without an info string.
func MatchedNoRow(response wire.OK) bool {
	matched, _, ok := exec.InfoCounts(response.Info)
	return ok && matched == 0
}

// duplicateEntry is the content of error 1062: "Duplicate entry 'value' for key 'key'".
type duplicateEntry struct {
	value string // the parts of the key, joined by "-"
	key   string // MySQL puts the table's name and a dot in front
}

func parseDuplicate(message string) duplicateEntry {
	_, rest, ok := strings.Cut(message, "'")
	if !ok {
		return duplicateEntry{value: message}
	}
	// The value is not escaped, so it can contain the separator too.
	const separator = "' for key '"
	at := strings.LastIndex(rest, separator)
	if at < 0 {
		return duplicateEntry{value: rest}
	}
	return duplicateEntry{value: rest[:at], key: strings.TrimSuffix(rest[at+len(separator):], "'")}
}

// names reports whether the error is about the key of the given name.
func (d duplicateEntry) names(key string) bool {
	return d.key == key || strings.HasSuffix(d.key, "."+key)
}

// hasPart reports whether one part of the duplicate value is the given number.
func (d duplicateEntry) hasPart(number string) bool {
	return slices.ContainsFunc(strings.Split(d.value, "-"), func(part string) bool {
		return strings.TrimLeft(part, "0") == number // a ZEROFILL column is padded
	})
}

// constraintOf returns the foreign key that error 1452 names: "... (`d`.`t`, CONSTRAINT `name`
// FOREIGN KEY ...". It returns "" if MySQL has hidden or cut off the name.
func constraintOf(message string) string {
	_, rest, _ := strings.Cut(message, ", CONSTRAINT ")
	name, _, isWhole := strings.Cut(rest, " FOREIGN KEY (")
	if !isWhole {
		return ""
	}
	return strings.Trim(name, "`\"") // the quotes depend on sql_mode
}

// columnOf returns the column that warning 1364 names: "Field 'c' doesn't have a default value".
func columnOf(w Warning) string {
	_, rest, _ := strings.Cut(w.Text, "'")
	column, _, _ := strings.Cut(rest, "' ")
	return column
}

// renumber translates a shard's message about the given rows for the client. The shard ends it with
// "at row 2" for the second row that it received, which may be the client's seventh. renumber also
// returns the client's number of that row, or for a message without one its best guess.
func renumber(message string, rows []*insertRow) (_ string, number int) {
	const marker = " at row "
	if at := strings.LastIndex(message, marker); at >= 0 {
		position, err := strconv.Atoi(message[at+len(marker):])
		if err == nil && position >= 1 && position <= len(rows) {
			number = rows[position-1].number
			return message[:at] + marker + strconv.Itoa(number), number
		}
	}
	// A warning about a duplicate has no row number, but it starts with a value of the row. Of
	// several rows with that value, the first is the one that was inserted, so search backward.
	firstPart, _, _ := strings.Cut(parseDuplicate(message).value, "-")
	for _, row := range slices.Backward(rows) {
		number = row.number
		if slices.ContainsFunc(row.values, func(v []byte) bool { return string(v) == firstPart }) {
			break
		}
	}
	return message, number
}

// concernsPartialAggregate reports whether w is MySQL's warning about the zero date with which it
// starts MIN or MAX when the first value of a group is NULL. No value of the result has caused it.
// It has the same number as a warning about the client's own values.
func concernsPartialAggregate(w Warning) bool {
	namesAggregate := strings.Contains(w.Text, " 'MIN(`") || strings.Contains(w.Text, " 'MAX(`")
	storesZeroDate := strings.Contains(w.Text, "'0000-00-00") && strings.Contains(w.Text, "' for column ")
	return namesAggregate || storesZeroDate
}
