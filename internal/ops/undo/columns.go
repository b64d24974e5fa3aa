package undo

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file compares the values of a column whose type may have changed since the transaction.

// presentColumn is a column as information_schema describes it now.
type presentColumn struct {
	// dataType is such as "varchar". charset is "" unless the column holds text.
	name, dataType, charset string
	// scale is the number of digits after the point in a DECIMAL or a time.
	scale int
	// isAutomatic is true for ON UPDATE CURRENT_TIMESTAMP.
	isGenerated, isAutomatic, defaultsToNull bool
}

// readColumns returns the columns that a condition on information_schema.COLUMNS selects.
func readColumns(ctx context.Context, s *session, condition string) (columns []presentColumn, _ error) {
	// MariaDB shows a default of NULL as text.
	rows, err := s.queryText(ctx, "SELECT COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME, NUMERIC_SCALE, "+
		"DATETIME_PRECISION, GENERATION_EXPRESSION <> '', EXTRA LIKE '%on update%', "+
		"IS_NULLABLE = 'YES' AND (COLUMN_DEFAULT IS NULL OR COLUMN_DEFAULT = 'NULL') "+
		"FROM information_schema.COLUMNS WHERE "+condition+" ORDER BY ORDINAL_POSITION")
	for _, row := range rows {
		scale, _ := strconv.Atoi(cmp.Or(row[3], row[4])) // both are NULL for a type without digits
		columns = append(columns, presentColumn{
			name: row[0], dataType: row[1], charset: row[2], scale: scale,
			isGenerated: row[5] == "1", isAutomatic: row[6] == "1", defaultsToNull: row[7] == "1",
		})
	}
	return columns, err
}

// selected returns the expression with which a query reads a compared column for rowimage.FromText.
func (t *table) selected(column int) string {
	c := t.Columns[column]
	then, now := value.Word(c.GetCharset()), value.Word(t.present[column].charset)
	isText := then != "" && then != "binary" && now != ""
	if !isText || then == now {
		return rowimage.Selected(c)
	}
	// The images have the earlier character set. A value that it cannot represent stays as it is,
	// so that it does not equal an image with question marks.
	name := value.Ident(c.GetName())
	asBytes := func(v string) string { return "CAST(" + v + " AS BINARY)" }
	converted := "CONVERT(" + name + " USING " + then + ")"
	isExact := asBytes("CONVERT("+converted+" USING "+now+")") + " = " + asBytes(name)
	return "IF(" + isExact + ", " + asBytes(converted) + ", " + asBytes(name) + ")"
}

// hasFraction reports whether the values of a changev1.Column type may have digits after a point.
func hasFraction(kind string) bool {
	return slices.Contains([]string{"decimal", "time", "datetime", "timestamp"}, kind)
}

// sameValue reports whether two values of a column like c are the same. A column that has been
// widened since shows the same number or time with further zeros.
func sameValue(c *changev1.Column, a, b rowimage.Value) bool {
	kind := c.GetType()
	mayHaveZeros := hasFraction(kind) || kind == "integer" || kind == "date"
	if a.Text == nil || b.Text == nil || !mayHaveZeros {
		return a.Equal(b)
	}
	withoutZeros := func(text []byte) []byte {
		if bytes.Contains(text, []byte(".")) {
			text = bytes.TrimSuffix(bytes.TrimRight(text, "0"), []byte("."))
		}
		return bytes.TrimSuffix(text, []byte(" 00:00:00"))
	}
	return bytes.Equal(withoutZeros(a.Text), withoutZeros(b.Text))
}

// checkKeyTypes returns a refusal if a key column may now show its values differently. The undo
// would not recognize a row that the transaction has inserted, and would report it as removed.
func (t *table) checkKeyTypes() error {
	if len(t.Changes) == 0 {
		return nil
	}
	sample := decode((&row{Change: t.Changes[0]}).anyImage())
	for _, i := range t.KeyColumns {
		if sample != nil && !t.present[i].showsAlike(t.Columns[i].GetType(), sample[i].Text) {
			return refusef("key column %s of %s has another type than at the time of the transaction; "+
				"change it back first", t.Columns[i].GetName(), t)
		}
	}
	return nil
}

// showsAlike reports whether the column prints its values as one of a changev1.Column type did.
// sample is one of those earlier values, or nil.
func (c presentColumn) showsAlike(kind string, sample []byte) bool {
	// Strings keep their text if their length or character set changes.
	group := func(name string) string {
		switch name {
		case "tinyint", "smallint", "mediumint", "int", "bigint", "year", "integer":
			return "integer"
		case "decimal", "float", "double", "date", "time", "datetime", "timestamp":
			return name
		}
		return "string"
	}
	_, fraction, _ := bytes.Cut(sample, []byte("."))
	keepsScale := !hasFraction(kind) || sample == nil || len(fraction) == c.scale
	return group(kind) == group(c.dataType) && keepsScale
}
