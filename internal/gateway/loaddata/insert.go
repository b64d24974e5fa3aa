package loaddata

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Limits for one batch.
const (
	batchRows  = 2000
	batchBytes = 512 << 10
)

// Target describes how the rows of a file map to a table.
type Target struct {
	Table     string   // as SQL text
	Columns   []string // as SQL text, in field order; "" discards the field
	Missing   []string // as SQL text, by field: the value for a row with too few fields
	Null      []string // likewise, the value for a field that is NULL
	Variables []string // by field: the user variable that receives it, or ""
	Set       []Assignment
	Charset   string // MySQL name of the file's character set
	Replace   bool   // replace duplicates; by default LOAD DATA LOCAL ignores them
	Skip      uint64 // leading lines to ignore
	// Strict makes a row with too few or too many fields an error instead of a warning.
	Strict bool
}

// Assignment is an assignment of the SET clause. Its expression is Text, with the value of one of
// the Fields between each two elements.
type Assignment struct {
	Column string
	Text   []string
	Fields []int
}

// Batch is an INSERT statement for consecutive rows of the file.
type Batch struct {
	SQL      []byte
	Rows     int
	before   int               // rows in earlier batches
	warnings []backend.Warning // about the number of fields
}

// Explain translates the warnings of the statement to those of LOAD DATA.
func (b *Batch) Explain(warnings []backend.Warning) []backend.Warning {
	const marker = " at row "
	out := slices.Clone(b.warnings)
	for _, w := range warnings {
		if at := strings.LastIndex(w.Text, marker); at >= 0 {
			if row, err := strconv.Atoi(w.Text[at+len(marker):]); err == nil {
				w.Text = w.Text[:at] + marker + strconv.Itoa(b.before+row)
			}
		}
		out = append(out, w)
	}
	return out
}

func (b *Batch) warn(code uint16, text string) {
	if len(b.warnings) < backend.MaxWarnings {
		b.warnings = append(b.warnings, backend.Warning{
			Level: "Warning", Code: code, Text: fmt.Sprintf("Row %d %s", b.before+b.Rows, text),
		})
	}
}

// Batches divides the rows of a file into INSERT statements.
type Batches struct {
	rows   *Reader
	target Target
	count  int    // of the rows so far
	assign []byte // see Assignments
	ended  bool
}

// NewBatches returns the batches that insert rows into t.
func NewBatches(rows *Reader, t Target) *Batches { return &Batches{rows: rows, target: t} }

// Assignments returns the statement that gives the user variables their values in the last row that
// was read, or nil.
func (s *Batches) Assignments() []byte { return s.assign }

// Next returns the next batch. At the end of the file, it returns one without rows. Errors of the
// reader are not wrapped.
func (s *Batches) Next() (Batch, error) {
	t := &s.target
	for ; t.Skip > 0 && !s.ended; t.Skip-- {
		err := s.rows.SkipLine()
		s.ended = errors.Is(err, io.EOF)
		if err != nil && !s.ended {
			return Batch{}, err
		}
	}
	b := Batch{SQL: []byte(t.head()), before: s.count}
	for !s.ended && b.Rows < batchRows && len(b.SQL) < batchBytes {
		fields, err := s.rows.Next()
		if errors.Is(err, io.EOF) {
			s.ended = true
			break
		}
		if err != nil {
			return Batch{}, err
		}
		s.count++
		b.Rows++
		if b.Rows > 1 {
			b.SQL = append(b.SQL, ',')
		}
		b.SQL = t.appendRow(b.SQL, fields)
		s.assign = t.assignVariables(s.assign[:0], fields) // only the last row's values remain
		for i := len(fields); i < len(t.Columns); i++ {
			if t.Missing[i] == unknownValue && !t.Strict {
				return Batch{}, errcode.New(errcode.Unsupported,
					"LOAD DATA of a row without a field for column "+t.Columns[i]+", whose default calls a function",
					"add the field to each row, or leave the column out of the statement's list")
			}
			if t.Variables[i] == "" {
				b.warn(errno.TooFewFields, "doesn't contain data for all columns")
			}
		}
		// A server ignores a terminator after the last field.
		if extra := fields[min(len(t.Columns), len(fields)):]; len(extra) > 1 ||
			len(extra) == 1 && len(extra[0].Data) > 0 {
			b.warn(errno.TooManyFields, "was truncated; it contained more data than there were input columns")
		}
		if t.Strict && len(b.warnings) > 0 {
			return Batch{}, wire.Errorf(b.warnings[0].Code, "%s", b.warnings[0].Text)
		}
	}
	return b, nil
}

// head returns the statement up to and including VALUES.
func (t *Target) head() string {
	// LOAD DATA LOCAL implies IGNORE, because a server cannot stop the client's file midway.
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
	for _, a := range t.Set {
		names = append(names, a.Column)
	}
	return verb + t.Table + " (" + strings.Join(names, ", ") + ") VALUES "
}

func (t *Target) appendRow(dst []byte, fields []Field) []byte {
	dst = append(dst, '(')
	for i, c := range t.Columns {
		if c != "" {
			dst = append(t.appendField(dst, fields, i), ',')
		}
	}
	for _, a := range t.Set {
		for i, field := range a.Fields {
			dst = append(t.appendField(append(dst, a.Text[i]+" "...), fields, field), ' ')
		}
		dst = append(dst, a.Text[len(a.Fields)]+","...)
	}
	return append(bytes.TrimSuffix(dst, []byte(",")), ')')
}

func (t *Target) appendField(dst []byte, fields []Field, i int) []byte {
	switch {
	case i >= len(fields):
		return append(dst, t.Missing[i]...)
	case fields[i].Null:
		return append(dst, t.Null[i]...)
	}
	return AppendValue(dst, fields[i].Data, t.Charset)
}

// assignVariables appends a statement that assigns the fields to their variables, if they have any.
func (t *Target) assignVariables(dst []byte, fields []Field) []byte {
	separator := "DO @"
	for i, name := range t.Variables {
		if name != "" {
			dst, separator = t.appendField(append(dst, separator+value.Ident(name)+" := "...), fields, i), ", @"
		}
	}
	return dst
}
