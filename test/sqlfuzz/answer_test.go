package sqlfuzz

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// session is a client connection that keeps its statements prepared.
type session struct {
	conn     *client.Conn
	prepared map[string]*client.Stmt
	// isReference is true for a connection to the reference server.
	isReference bool
}

// answer is the response to a statement.
type answer struct {
	names, types, rows []string
	columns            []wire.Column
	values             [][]client.Value // of rows
	ok                 wire.OK
	err                error
}

func (s *session) run(ctx context.Context, st script.Statement) (a answer) {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	rows, err := s.send(ctx, st)
	if err != nil {
		return answer{err: err}
	}
	a.columns = slices.Clone(rows.Columns())
	for _, c := range a.columns {
		a.names, a.types = append(a.names, c.Name), append(a.types, formatType(c))
	}
	for rows.Next() {
		a.rows = append(a.rows, formatRow(rows.Values()))
		var row []client.Value
		for _, v := range rows.Values() {
			row = append(row, slices.Clone(v))
		}
		a.values = append(a.values, row)
	}
	a.ok = rows.OK()
	if err := rows.Close(); err != nil {
		return answer{err: err}
	}
	return a
}

func (s *session) send(ctx context.Context, st script.Statement) (_ *client.Rows, err error) {
	if !st.Prepared {
		return s.conn.Query(ctx, st.SQL)
	}
	// MySQL converts parameters to the types of earlier executions, so each list of types gets its
	// own statement.
	key, params := st.SQL, make([]wire.Param, len(st.Params))
	for i, literal := range st.Params {
		params[i] = parameter(literal)
		key += fmt.Sprint(" ", params[i].Type)
		// A value can change those types too, as '2.5' does for an integer. Through a gateway,
		// every execution behaves like the first.
		if s.isReference {
			key += " " + literal
		}
	}
	if s.prepared[key] == nil {
		if s.prepared[key], err = s.conn.Prepare(ctx, st.SQL); err != nil {
			return nil, err
		}
	}
	return s.prepared[key].Execute(ctx, params...)
}

func parameter(literal string) wire.Param {
	if literal == "NULL" {
		return wire.NullParam()
	}
	if text, ok := strings.CutPrefix(literal, "'"); ok {
		return wire.TextParam(strings.TrimSuffix(text, "'"))
	}
	if raw, err := hex.DecodeString(strings.Trim(literal, "x'")); err == nil && strings.HasPrefix(literal, "x") {
		return wire.BlobParam(raw)
	}
	if n, err := strconv.ParseInt(literal, 10, 64); err == nil {
		return wire.IntParam(n)
	}
	if n, err := strconv.ParseUint(literal, 10, 64); err == nil {
		return wire.UintParam(n)
	}
	if f, err := strconv.ParseFloat(literal, 64); err == nil && strings.Contains(literal, "e") {
		return wire.FloatParam(f)
	}
	return wire.Param{Type: wire.TypeNewDecimal, Raw: []byte(literal)}
}

func isInteger(c wire.Column) bool {
	return slices.Contains([]byte{wire.TypeTiny, wire.TypeShort, wire.TypeInt24, wire.TypeLong, wire.TypeLongLong},
		c.Type)
}

// formatType returns the metadata by which a driver decodes a value.
func formatType(c wire.Column) string {
	if isInteger(c) {
		return fmt.Sprintf("%d/unsigned=%t", c.Type, c.Unsigned())
	}
	switch c.Type {
	case wire.TypeNewDecimal, wire.TypeDatetime, wire.TypeTimestamp, wire.TypeTime:
		return fmt.Sprintf("%d/scale=%d", c.Type, c.Decimals)
	}
	if c.Type >= wire.TypeEnum {
		return fmt.Sprintf("%d/binary=%t", c.Type, c.Charset == 63)
	}
	return fmt.Sprint(c.Type)
}

func formatRow(row [][]byte) string {
	parts := make([]string, len(row))
	for i, v := range row {
		parts[i] = strconv.Quote(string(v))
		if v == nil {
			parts[i] = "NULL"
		}
	}
	return "(" + strings.Join(parts, " ") + ")"
}

// outcome returns "ok", or the number and SQLSTATE of the error.
func (a answer) outcome() string {
	if e, ok := errors.AsType[*wire.MySQLError](a.err); ok {
		return fmt.Sprint(e.Errno, "/", e.State)
	}
	if a.err != nil {
		return "disconnected"
	}
	return "ok"
}

// violatesKey reports whether the error is that of a unique or foreign key.
func (a answer) violatesKey() bool {
	return errno.Is(a.err, errno.DuplicateEntry, errno.RowIsReferenced, errno.NoParentRow, errno.CascadeDuplicate)
}

// metLock reports whether the statement has failed on a lock, on a server or in a gateway.
func (a answer) metLock() bool { return errno.IsLockConflict(a.err) || a.hasCode(errcode.Deadlock) }

func (a answer) hasCode(code errcode.Code) bool {
	e, ok := errors.AsType[*wire.MySQLError](a.err)
	return ok && strings.Contains(e.Message, code.String())
}

var errorCode = regexp.MustCompile(`PLR[0-9]+.{0,70}`)

// refusal returns the start of the message if the gateway declined to run the statement.
func (a answer) refusal() string {
	e, ok := errors.AsType[*wire.MySQLError](a.err)
	if !ok {
		return ""
	}
	// Only one shard of a transaction may be unsafe for replay, and some writes through a view are.
	isSecondUnsafeShard := strings.Contains(e.Message, "PLR1215") && strings.Contains(e.Message, "(the view ")
	if e.Errno == 1235 || strings.Contains(e.Message, "PLR1630") || isSecondUnsafeShard {
		return errorCode.FindString(e.Message)
	}
	return ""
}

// difference is a failed comparison. Shrinking preserves its kind.
type difference struct{ kind, detail string }

func differ(kind string, want, got any) *difference {
	return &difference{kind, fmt.Sprintf("server:  %.400s\ngateway: %.400s", fmt.Sprint(want), fmt.Sprint(got))}
}

// compare returns nil if the answers are the same.
func compare(want, got answer, ordered bool) *difference {
	switch rows := compareBags(want.rows, got.rows); {
	case want.outcome() != got.outcome():
		return differ("outcome "+got.outcome()+" instead of "+want.outcome(), want.err, got.err)
	case !slices.Equal(want.names, got.names):
		return differ("names", want.names, got.names)
	case rows != "":
		return &difference{"rows", rows}
	case ordered && !slices.Equal(want.rows, got.rows):
		return differ("order", want.rows, got.rows)
	case want.ok.Affected != got.ok.Affected:
		return differ("affected rows", want.ok.Affected, got.ok.Affected)
	case want.ok.InsertID != got.ok.InsertID:
		return differ("insert ID", want.ok.InsertID, got.ok.InsertID)
	case !slices.Equal(want.types, got.types):
		return differ("types", want.types, got.types)
	}
	return nil
}

// compareBags describes the rows that only one side has. It returns "" if there are none.
func compareBags(want, got []string) string {
	missing, extra := subtract(want, got), subtract(got, want)
	if len(missing)+len(extra) == 0 {
		return ""
	}
	return fmt.Sprintf("missing: %.400s\nextra:   %.400s", strings.Join(missing, " "), strings.Join(extra, " "))
}

func subtract(from, rows []string) (rest []string) {
	counts := map[string]int{}
	for _, row := range rows {
		counts[row]++
	}
	for _, row := range from {
		counts[row]--
		if counts[row] < 0 {
			rest = append(rest, row)
		}
	}
	return rest
}
