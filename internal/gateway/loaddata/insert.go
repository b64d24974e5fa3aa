package loaddata

import (
	"errors"
	"io"
	"strings"
)

// Limits for one batch. Each batch is a single atomic INSERT.
const (
	batchRows  = 2000
	batchBytes = 512 << 10
)

// Target describes how the rows of a file map to a table.
type Target struct {
	Table   string   // as SQL text
	Columns []string // as SQL text, in field order; "" discards the field
	// Missing holds, as SQL text, each column's value for rows with too few fields; "" means NULL.
	// MySQL does not use the column default in this case. It stores NULL if the default is NULL,
	// and the type's zero value otherwise. INSERT IGNORE of NULL or an empty string has the same
	// effect. Missing is nil or as long as Columns.
	Missing []string
	Charset string // MySQL name of the file's character set
	Replace bool   // replace duplicates; by default LOAD DATA LOCAL ignores them
	Skip    uint64 // leading lines to ignore
}

// Insert reads all rows and passes them to insert as batched statements. It returns the number of
// rows read, even if the reader or insert fails, and returns their errors unwrapped. insert must
// not retain sql.
func Insert(rows *Reader, t Target, insert func(sql []byte) error) (read uint64, err error) {
	for range t.Skip {
		if err := rows.SkipLine(); err != nil {
			return 0, ignoreEOF(err)
		}
	}
	head := t.head()
	batch := []byte(head)
	n := 0
	flush := func() error {
		if n == 0 {
			return nil
		}
		err := insert(batch)
		batch, n = append(batch[:0], head...), 0
		return err
	}
	for {
		fields, err := rows.Next()
		if errors.Is(err, io.EOF) {
			return read, flush()
		}
		if err != nil {
			return read, err
		}
		if n > 0 {
			batch = append(batch, ',')
		}
		batch = t.appendRow(batch, fields)
		read++
		if n++; n >= batchRows || len(batch) >= batchBytes {
			if err := flush(); err != nil {
				return read, err
			}
		}
	}
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// head returns the statement up to and including VALUES.
func (t *Target) head() string {
	verb := "INSERT IGNORE INTO "
	if t.Replace {
		verb = "REPLACE INTO "
	}
	var names []string
	for _, c := range t.Columns {
		if c != "" {
			names = append(names, c)
		}
	}
	return verb + t.Table + " (" + strings.Join(names, ", ") + ") VALUES "
}

func (t *Target) appendRow(dst []byte, fields []Field) []byte {
	dst = append(dst, '(')
	first := true
	for i, c := range t.Columns {
		if c == "" {
			continue
		}
		if !first {
			dst = append(dst, ',')
		}
		first = false
		switch {
		case i < len(fields) && !fields[i].Null:
			dst = AppendValue(dst, fields[i].Data, t.Charset)
		case i >= len(fields) && i < len(t.Missing) && t.Missing[i] != "":
			dst = append(dst, t.Missing[i]...)
		default:
			dst = append(dst, "NULL"...)
		}
	}
	return append(dst, ')')
}
