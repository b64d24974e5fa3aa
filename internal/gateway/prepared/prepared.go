// Package prepared tracks a session's prepared statements: their SQL, parameter types, long data
// and open cursors. It converts parameters to vindex values and SQL literals. The session
// executes the statements.
package prepared

import (
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/param"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Statement is a prepared statement of one session.
type Statement struct {
	ID     uint32
	Text   *pool.Statement // SQL to prepare on servers; nil if only executed as text
	SQL    []byte          // as the client sent it
	Slots  []parse.Slot    // literals and placeholders in SQL
	Scope  *route.Scope    // at prepare time
	Mode   parse.Mode      // at prepare time
	Params int             // number of parameters
	Shape  *digests.Shape
	// Executed is true after the first execution. A trace context in SQL applies only to that one.
	Executed bool
	// Plan is the fast-path plan, valid for snapshot Version. If it is nil, the statement is
	// executed as text.
	Plan       *plan.Plan
	Version    uint64
	Conversion shardkey.Session // with which Plan was built
	Contexts   Contexts

	aliased      []byte // SQL with the aliases of KeepNames; nil if it needs none
	aliasedSlots []parse.Slot

	types   []wire.ParamType // from the last EXECUTE that included types
	long    [][]byte         // COM_STMT_SEND_LONG_DATA since the last EXECUTE; nil if none
	longN   int              // total bytes in long
	longErr error            // why long data was dropped
	texts   []byte           // text form of numeric and temporal values
	values  []vindex.Value   // result buffer of Values
}

// New creates a statement from its SQL and slots.
func New(sql []byte, slots []parse.Slot, scope *route.Scope, mode parse.Mode) *Statement {
	return &Statement{SQL: sql, Slots: slots, Scope: scope, Mode: mode, Params: CountParams(slots)}
}

// CountParams returns the number of placeholders among slots.
func CountParams(slots []parse.Slot) int {
	n := 0
	for _, sl := range slots {
		if sl.Kind == parse.SlotParam {
			n++
		}
	}
	return n
}

// KeepNames makes WithParams add an alias to each column whose name contains a placeholder. tree is
// that of the statement. It must be called before Set.Add.
func (st *Statement) KeepNames(tree parse.Statement) {
	if st.Params == 0 {
		return
	}
	if sql := rewrite.NameParams(tree, st.SQL, st.Mode); len(sql) != len(st.SQL) {
		st.aliased = sql
		st.aliasedSlots, _ = parse.Slots(sql, st.Mode)
	}
}

// UntypedParams returns generic parameter definitions, for a statement that was not prepared on a
// server.
func (st *Statement) UntypedParams() []wire.Column {
	return slices.Repeat([]wire.Column{{Name: "?", Charset: 63, Type: wire.TypeVarString}}, st.Params)
}

// AddLong buffers a chunk of long data for the next EXECUTE if reserve succeeds. It ignores data
// for a nonexistent parameter.
func (st *Statement) AddLong(d wire.LongData, reserve func(total, more int) error) error {
	if int(d.Param) >= st.Params || st.longErr != nil {
		return nil
	}
	if err := reserve(st.longN, len(d.Data)); err != nil {
		return err
	}
	st.longN += len(d.Data)
	if st.long == nil {
		st.long = make([][]byte, st.Params)
	}
	if st.long[d.Param] == nil {
		st.long[d.Param] = []byte{}
	}
	st.long[d.Param] = append(st.long[d.Param], d.Data...)
	return nil
}

// maxRetainedValues is the largest value buffer that is reused by the next EXECUTE.
const maxRetainedValues = 2048

// DropLong discards the long data and the result of Values, which may refer to it. It returns the
// size of the discarded data.
func (st *Statement) DropLong() int {
	n := st.longN
	st.long, st.longN, st.longErr = nil, 0, nil
	clear(st.values)
	if cap(st.values) > maxRetainedValues {
		st.values, st.texts = nil, nil
	}
	return n
}

// SetLongDataErr makes the next EXECUTE fail with err, because its long data was discarded.
func (st *Statement) SetLongDataErr(err error) { st.longErr = err }

// LongDataErr returns the error passed to SetLongDataErr since the last EXECUTE, or nil.
func (st *Statement) LongDataErr() error { return st.longErr }

// Parse decodes a COM_STMT_EXECUTE payload into ex, using previously sent long data and types. ex
// refers to payload and to the long data.
func (st *Statement) Parse(ex *wire.Execute, payload []byte, caps wire.Capability) error {
	if err := ex.Parse(payload, st.Params, st.types, st.long, caps); err != nil {
		return err
	}
	if ex.NewTypes != nil {
		st.types = append(st.types[:0], ex.NewTypes...)
	}
	return nil
}

// ParseBulk is like Parse for COM_STMT_BULK_EXECUTE.
func (st *Statement) ParseBulk(payload []byte) (wire.Bulk, error) {
	bulk, err := wire.ParseBulk(payload, st.Params, st.types)
	if err == nil {
		st.types = bulk.Types
	}
	return bulk, err
}

// Values returns the parameters as vindex values. The result refers to ex and is valid until the
// next call to Values or DropLong.
func (st *Statement) Values(ex *wire.Execute) ([]vindex.Value, error) {
	st.values, st.texts = slices.Grow(st.values[:0], len(ex.Params)), st.texts[:0]
	for i := range ex.Params {
		p := &ex.Params[i]
		if p.IsBytes() { // may be large, so do not copy
			st.values = append(st.values, paramValue(p, p.Raw))
			continue
		}
		from := len(st.texts)
		var err error
		if f, ok := p.Float(); ok && p.Type == wire.TypeFloat { // its usual text has only six digits
			st.texts = strconv.AppendFloat(st.texts, f, 'f', -1, 64)
		} else if st.texts, err = p.AppendText(st.texts); err != nil {
			return nil, err
		}
		st.values = append(st.values, paramValue(p, st.texts[from:len(st.texts):len(st.texts)]))
	}
	return st.values, nil
}

func paramValue(p *wire.Param, text []byte) vindex.Value {
	if p.Null {
		return vindex.Value{Kind: vindex.Null}
	}
	switch p.Type {
	case wire.TypeTiny, wire.TypeShort, wire.TypeInt24, wire.TypeLong, wire.TypeLongLong, wire.TypeYear:
		if p.Unsigned {
			return vindex.Value{Kind: vindex.Uint, Raw: text}
		}
		return vindex.Value{Kind: vindex.Int, Raw: text}
	case wire.TypeFloat, wire.TypeDouble:
		if isInteger(text) && len(text) <= 15 { // longer ones equal several integers
			return vindex.Value{Kind: vindex.Int, Raw: text} // some drivers send all numbers, even IDs, as doubles
		}
		return vindex.Value{Kind: vindex.Float, Raw: text}
	case wire.TypeDecimal, wire.TypeNewDecimal:
		return vindex.Value{Kind: vindex.Decimal, Raw: text}
	case wire.TypeTinyBlob, wire.TypeBlob, wire.TypeMediumBlob, wire.TypeLongBlob:
		return vindex.Value{Kind: vindex.Binary, Raw: text}
	}
	return vindex.Value{Kind: vindex.Text, Raw: text}
}

func isInteger(text []byte) bool {
	for i, b := range text {
		isDigit, isSign := b >= '0' && b <= '9', i == 0 && b == '-'
		if !isDigit && !isSign {
			return false
		}
	}
	return len(text) > 0
}

// WithParams returns the SQL with the parameters inlined, using the session's current mode and
// settings. It fails if the SQL now has another meaning than when it was prepared.
func (st *Statement) WithParams(ex *wire.Execute, mode parse.Mode, current *pool.Settings) ([]byte, error) {
	if err := checkSameMeaning(st.SQL, st.Mode, mode); err != nil {
		return nil, err
	}
	values := make([]param.Value, len(ex.Params))
	for i := range ex.Params {
		var err error
		if values[i], err = param.FromProtocol(&ex.Params[i]); err != nil {
			return nil, errcode.New(errcode.MalformedPacket, err.Error())
		}
	}
	session := param.Session{Mode: mode, NonUTF8Client: current != nil && current.NonUTF8Client}
	if st.aliased != nil {
		return st.Contexts.inline(st.aliased, st.aliasedSlots, values, session)
	}
	return st.Contexts.inline(st.SQL, st.Slots, values, session)
}

// checkSameMeaning returns an error if the current mode reads a prepared text differently. A server
// keeps the parsed statement, whereas the gateway's shards get its text again.
func checkSameMeaning(sql []byte, prepared, current parse.Mode) error {
	if current == prepared {
		return nil
	}
	tokens := parse.Lexemes(sql, prepared)
	changesPipes := current.PipesAsConcat != prepared.PipesAsConcat && tokens.Has("||")
	changesNot := current.HighNotPrecedence != prepared.HighNotPrecedence && tokens.Has("NOT")
	if changesPipes || changesNot || !slices.Equal(tokens, parse.Lexemes(sql, current)) {
		return wire.Errorf(errno.NeedReprepare,
			"Prepared statement needs to be re-prepared: a change of sql_mode has changed its meaning")
	}
	return nil
}

// size returns the bytes that the statement's text and slots occupy.
func (st *Statement) size() int {
	const slotBytes = 12
	return len(st.SQL) + len(st.aliased) + slotBytes*(len(st.Slots)+len(st.aliasedSlots))
}
