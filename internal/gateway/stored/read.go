package stored

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A server assigns the exact value of an expression. The text protocol loses some of that: it
// rounds a FLOAT or a quotient, and converts strings. A query whose columns show such a loss is
// therefore run in another form, which returns the exact values.

// form is the way in which a query returns a value.
type form uint8

const (
	textForm   form = iota // as it is
	exactForm              // through the expressions of source.items
	doubleForm             // as a DOUBLE
	clockForm              // the current time, with its instant as for a TIMESTAMP in exactForm
)

// source describes one value of a result.
type source struct {
	typ     *catalog.Type
	charset string // of a string in textForm
	form    form
	isField bool // see datum
	// emptyIsInvalid is true for an ENUM column in which the empty string is the error value.
	emptyIsInvalid bool
	// hasCollation is true if a string in exactForm comes with its collation.
	hasCollation bool
}

// items returns the expressions that select a column.
func (s source) items(column string) []string {
	t := s.typ
	switch {
	case s.form == doubleForm:
		return []string{"CAST(" + column + " AS DOUBLE)"}
	case s.form == clockForm:
		return []string{column, laterInstantOfNow(column)}
	case s.form == textForm:
	case isText(t):
		items := []string{exact.Bytes(exact.Unpadded(column, t), t), "CAST(CHARSET(" + column + ") AS BINARY)"}
		if t.Kind != value.KindString {
			items = append(items, column+" | 0")
		}
		if s.hasCollation {
			items = append(items, "CAST(COLLATION("+column+") AS BINARY)")
		}
		return items
	case t.Kind == value.KindJSON, t.Kind == value.KindBit:
		// A step may not name the sidecar database, whose name the aliases of this expression begin
		// with.
		return []string{strings.ReplaceAll(exact.Select(column, t), "_pelorus_", "pelorus_")}
	case t.Base == "timestamp":
		return []string{column, exact.LaterInstant(column)}
	}
	return []string{column}
}

func (s source) width() int { return len(s.items("")) }

// decode returns the value that the items have selected.
func (s source) decode(fields [][]byte) datum {
	d := datum{typ: s.typ, data: fields[0], charset: s.charset, isField: s.isField}
	switch t := s.typ; {
	case d.isNull():
	case s.form == exactForm && isText(t):
		d.charset = string(fields[1])
		if t.Kind != value.KindString {
			d.number = fields[2]
		}
		if s.hasCollation {
			d.typ = new(catalog.ReportedType("longtext", string(fields[s.width()-1])))
		}
	case s.form != textForm && isTimestamp(t):
		d.number = fields[1]
	case s.form == exactForm:
	case s.emptyIsInvalid && len(d.data) == 0:
		d.number = []byte("0")
	case t.Kind == value.KindBit:
		var n uint64
		for _, b := range d.data {
			n = n<<8 | uint64(b)
		}
		d.data = strconv.AppendUint(nil, n, 10)
	}
	return d
}

// check refuses a decoded value with other text than its type can have. That text goes into the
// statements of other shards without escaping, so it would let one server run SQL on those.
func (d datum) check() error {
	unescaped := [][]byte{d.number}
	if takesNumber(d.typ) || isTemporal(d.typ) {
		unescaped = append(unescaped, d.data)
	}
	isMalformed := func(text []byte) bool { return !value.IsScalar(text) }
	if value.Word(d.charset) == value.Malformed || slices.ContainsFunc(unescaped, isMalformed) {
		return errcode.New(errcode.InternalFault, "a server has sent a malformed value to stored code")
	}
	return nil
}

// typeOf returns the type of a result's column, as far as assignments depend on it.
func typeOf(col wire.Column) *catalog.Type {
	const notFixed = 31
	kind := value.TypeOf(col.Type, col.Flags, col.Charset, col.Decimals, col.Length).Kind()
	scale := int(col.Decimals) % notFixed
	switch kind {
	case value.KindDecimal:
		return typeNamed(fmt.Sprintf("decimal(65,%d)", min(col.Decimals, 30)))
	case value.KindDateTime:
		if col.Type == wire.TypeTimestamp {
			return typeNamed(fmt.Sprintf("timestamp(%d)", scale))
		}
		return typeNamed(fmt.Sprintf("datetime(%d)", scale))
	case value.KindTime:
		return typeNamed(fmt.Sprintf("time(%d)", scale))
	case value.KindBit:
		return typeNamed(fmt.Sprintf("bit(%d)", min(col.Length, 64)))
	}
	return typeNamed(map[value.Kind]string{
		value.KindNull: "null", value.KindInt: "bigint", value.KindUint: "bigint unsigned", value.KindFloat: "float",
		value.KindDouble: "double", value.KindDate: "date", value.KindYear: "year", value.KindJSON: "json",
		value.KindGeometry: "geometry", value.KindVector: "vector", value.KindEnum: "enum", value.KindSet: "set",
		value.KindBytes: "longblob", value.KindString: "longtext",
	}[kind])
}

// rowSet holds the rows of a query. It implements exec.Sink, and must be closed.
type rowSet struct {
	rows    spill.Rows
	disk    *spill.Quota
	columns []wire.Column
	sources []source
	// limit is the number of rows to keep, or 0 for all.
	limit int
	// hasEffects is true if the query has done something that running it again would repeat.
	hasEffects bool
	// found is the value of FOUND_ROWS() after the query.
	found uint64
	// pending counts the times that FETCH has asked a cursor for a row and has assigned none.
	pending int

	next func() ([]datum, error, bool)
	stop func()
}

// Columns implements exec.Sink.
func (s *rowSet) Columns(cols []wire.Column) error {
	if s.columns == nil { // each shard reports them
		s.columns = slices.Clone(cols)
	}
	return nil
}

// Row implements exec.Sink.
func (s *rowSet) Row(values [][]byte) error {
	if s.limit > 0 && s.rows.Count() >= s.limit {
		return nil
	}
	return s.rows.Add(values, s.disk)
}

// RawRow implements exec.Sink.
func (s *rowSet) RawRow(row []byte) error {
	values, err := wire.ParseTextRow(row, nil)
	if err != nil {
		return err
	}
	return s.Row(values)
}

func (s *rowSet) count() int { return s.rows.Count() }

func (s *rowSet) close() {
	if s.stop != nil {
		s.stop()
	}
	s.rows.Reset()
}

// eachRaw passes the fields of each row to f.
func (s *rowSet) eachRaw(f func([][]byte) error) error {
	return s.rows.ForEachChunk(len(s.columns), func(chunk [][][]byte) error {
		for _, fields := range chunk {
			if err := f(fields); err != nil {
				return err
			}
		}
		return nil
	})
}

// each passes the values of each row to f.
func (s *rowSet) each(f func([]datum) error) error {
	return s.eachRaw(func(fields [][]byte) error {
		row := make([]datum, len(s.sources))
		for i, source := range s.sources {
			row[i], fields = source.decode(fields), fields[source.width():]
			// A number goes into later statements without quotes; see also choosesBit.
			if d := row[i]; !d.isNull() && takesNumber(d.typ) && !isNumeral(d.data) {
				return refuse("a number that the server sends as bytes, such as a choice between a BIT and an integer")
			}
			if err := row[i].check(); err != nil {
				return err
			}
		}
		return f(row)
	})
}

func isNumeral(text []byte) bool {
	_, err := strconv.ParseFloat(string(text), 64)
	return err == nil && strings.Trim(string(text), "0123456789.e+-") == ""
}

// fetch returns the next row, or nil after the last.
func (s *rowSet) fetch() ([]datum, error) {
	if s.next == nil {
		s.next, s.stop = iter.Pull2(func(yield func([]datum, error) bool) {
			stopped := errors.New("the cursor was closed")
			err := s.each(func(row []datum) error {
				if !yield(row, nil) {
					return stopped
				}
				return nil
			})
			if err != nil && !errors.Is(err, stopped) {
				yield(nil, err)
			}
		})
	}
	row, err, _ := s.next()
	return row, err
}

// reading is a query whose values are assigned.
type reading struct {
	sql []byte
	// targets returns the types that the values of a column are assigned to.
	targets func(column int) []*catalog.Type
	// keepsCollation, unless it is nil, reports whether a column goes to a user variable, which
	// takes the collation of a string.
	keepsCollation func(column int) bool
	// isStored is true if a server would store the result before it assigns any value, as for a
	// cursor.
	isStored bool
	// isFlat is true for a SELECT without stars whose other clauses do not depend on its items.
	isFlat bool
	// isDefault is true for the DEFAULT or ON UPDATE clause of a column.
	isDefault bool
	// maxRows is the number of rows that the caller needs, or 0 for all.
	maxRows int
}

// toTypes returns reading.targets for one type for each column. A type may be nil.
func toTypes(types ...*catalog.Type) func(int) []*catalog.Type {
	return func(i int) []*catalog.Type {
		if i >= len(types) || types[i] == nil {
			return nil
		}
		return types[i : i+1]
	}
}

const allRows = uint64(math.MaxUint64)

// exactRows names the CTE in which read wraps a query, to select the exact forms of its columns.
const exactRows = "pelorus_rows"

// unwrapped returns the query that read has wrapped in exactRows, or else query itself.
func unwrapped(query *parse.SelectStmt) *parse.SelectStmt {
	isWrapper := query != nil && query.With != nil && query.With.CTEs[0].Name.Name == exactRows
	if isWrapper {
		return onlySelect(query.With.CTEs[0].Query)
	}
	return query
}

// read returns the exact values of a query.
func (r *Runner) read(q reading) (_ *rowSet, err error) {
	restoreResults, err := r.vars.ShowCharsets()
	defer func() { err = cmp.Or(err, restoreResults()) }()
	if err != nil {
		return nil, err
	}
	dialect, err := r.vars.Dialect()
	if err != nil {
		return nil, err
	}
	tree, err := r.parseQuery(q.sql)
	if err != nil {
		return nil, err
	}
	if r.vars.SelectLimit().Set && semantics.ClausesOf(tree).Limit == nil {
		q.sql = withLimit(q.sql, tree, allRows)
		return r.read(q)
	}
	// The rows may pass through temporary tables that a server would not need.
	if edits := props.RoomForReplace(tree, r.back.Mode); !edits.Empty() {
		q.sql = edits.Apply(nil, q.sql)
		if tree, err = r.parseQuery(q.sql); err != nil {
			return nil, err
		}
	}
	const lasting = props.UsesLocks | props.UsesServerSequence
	const effects = lasting | props.SetsUserVars | props.SetsLastInsertID | props.CallsStored
	// A query with effects must run only once, so a run without rows shows its columns.
	uses, hasInnerRows := props.UsesOf(tree, r.back.Mode), contains(tree, r.mayBeMaterialized)
	first, runsOnce := q.sql, uses&effects != 0 && !hasInnerRows
	restoreVariables := func() {}
	if runsOnce && uses&props.CalcsFoundRows != 0 { // it would evaluate all rows despite LIMIT 0
		return nil, refuse("SQL_CALC_FOUND_ROWS in a cursor or SELECT ... INTO that may change something")
	}
	if runsOnce {
		first = withLimit(q.sql, tree, 0)
	} else if hasInnerRows {
		restoreVariables = r.vars.Checkpoint()
	}
	last, raised := r.session.Last(), len(r.raised)
	rows, err := r.store(first, q.maxRows)
	if err != nil {
		return nil, err
	}
	rows.hasEffects = rows.hasEffects || uses&lasting != 0
	sources := make([]source, len(rows.columns))
	for i, col := range rows.columns {
		item := itemOf(tree, i)
		if item != nil && r.isStoredCall(item) { // a server assigns the text of its ENUM or SET
			col.Flags &^= wire.FlagEnum | wire.FlagSet
		}
		sources[i] = r.sourceOf(col, q.targets(i), dialect)
		storesInstant := (r.mariaDB || q.isDefault) && !dialect.HasFixedZone
		if storesInstant && isClock(item) && slices.ContainsFunc(q.targets(i), isTimestamp) {
			sources[i] = source{typ: typeNamed(fmt.Sprintf("timestamp(%d)", sources[i].typ.Scale)), form: clockForm}
		}
		// MySQL's JSON has a fixed collation, which sourceOf has given it.
		needsCollation := q.keepsCollation != nil && q.keepsCollation(i) && isText(typeOf(col))
		if needsCollation {
			sources[i].form, sources[i].hasCollation = exactForm, true
		}
		_, isColumn := item.(*parse.ColumnRef)
		sources[i].isField = q.isStored || isColumn || item == nil
	}
	sql, width, err := r.exactQuery(q, tree, rows.columns, sources)
	if err == nil && sql == nil && !runsOnce {
		rows.sources = sources
		return rows, nil
	}
	rows.close()
	if err != nil {
		return nil, err
	}
	if rows.hasEffects && !runsOnce {
		return nil, refuse("a value of this type from a view, derived table or UNION in a query that changes something")
	}
	if sql == nil {
		sql = q.sql
	}
	restoreVariables()
	r.session.SetLast(last)
	r.raised = r.raised[:raised]
	found := rows.found
	if rows, err = r.store(sql, q.maxRows); err != nil {
		return nil, err
	}
	if !runsOnce { // an outer query does not count the rows that LIMIT has left out
		rows.found = found
	}
	if width != len(rows.columns) {
		rows.close()
		return nil, wire.Errorf(errno.TableDefinitionChanged, "Table definition has changed, please retry transaction")
	}
	rows.sources, rows.hasEffects = sources, rows.hasEffects || uses&lasting != 0
	return rows, nil
}

// mayBeMaterialized reports whether a server may evaluate a part of a query in spite of LIMIT 0.
func (r *Runner) mayBeMaterialized(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.Derived, *parse.TableFunc, *parse.SetOpStmt:
		return true
	case *parse.SelectStmt:
		return x.With != nil
	case *parse.TableRef:
		def := r.tableNamed(x.Table)
		return def != nil && def.View != nil
	}
	return false
}

func (r *Runner) parseQuery(sql []byte) (parse.Query, error) {
	tree, err := parse.Parse(sql, r.back.Mode)
	if err != nil {
		return nil, errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	query, ok := tree.(parse.Query)
	if !ok {
		return nil, errcode.New(errcode.InternalFault, "stored code reads from a statement that is no query")
	}
	return query, nil
}

// store runs a query and keeps its rows.
func (r *Runner) store(sql []byte, maxRows int) (*rowSet, error) {
	rows := &rowSet{disk: &r.back.Disk, limit: maxRows}
	r.readings++
	out := r.run(Step{SQL: sql, Sink: rows})
	r.readings--
	if out.Err != nil {
		rows.close()
		return nil, out.Err
	}
	rows.hasEffects, rows.found = out.Wrote, r.session.Last().FoundRows
	return rows, nil
}

// withLimit returns a query with another LIMIT.
func withLimit(sql []byte, tree parse.Query, rows uint64) []byte {
	var edits parse.Edits
	limit := " LIMIT " + strconv.FormatUint(rows, 10) + " "
	switch clauses := semantics.ClausesOf(tree); {
	case clauses.Limit != nil:
		edits.Replace(clauses.Limit.Span, limit)
	case clauses.Lock != nil:
		edits.Insert(clauses.Lock.Start, limit)
	default:
		edits.Insert(tree.Range().End, limit)
	}
	return edits.Apply(nil, sql)
}

// sourceOf chooses the form in which a column's values are exact for the targets.
func (r *Runner) sourceOf(col wire.Column, targets []*catalog.Type, dialect variables.Dialect) source {
	const notFixed = 31
	s := source{typ: typeOf(col)}
	anyTarget := func(is func(*catalog.Type) bool) bool { return slices.ContainsFunc(targets, is) }
	isExact := true
	switch t := s.typ; {
	case t.Kind == value.KindFloat, t.Kind == value.KindDouble && col.Decimals < notFixed:
		s.form = doubleForm
	case t.Base == "timestamp":
		isExact = dialect.HasFixedZone || !anyTarget(isTimestamp)
	case t.Kind == value.KindJSON:
		// Parsing the text again would turn 19.90 into 19.9, and a date into a string. So only a
		// string can take the text, and it must get it as a string.
		isSentUnchanged := dialect.Results == "" || dialect.Results == "utf8mb4"
		isNoString := func(to *catalog.Type) bool { return to.Kind != value.KindString && to.Kind != value.KindBytes }
		if isSentUnchanged && len(targets) > 0 && !anyTarget(isNoString) {
			return source{typ: textType(), charset: "utf8mb4"}
		}
		isExact = false
	case t.Kind == value.KindBit: // MIN(b) has this type too, but may be sent as digits
		isExact = col.OrgTable != ""
	case isText(t):
		s.charset = r.charsetOf(col, dialect)
		needsOwnBytes := anyTarget(func(to *catalog.Type) bool {
			return to.Kind == value.KindBytes || to.Kind == value.KindString && !survivesUnicode(to.Charset)
		})
		needsNumber := t.Kind != value.KindString && (anyTarget(takesNumber) || anyTarget(hasEmptyMember))
		isExact = s.charset != "" && !needsOwnBytes && !needsNumber
		if t.Kind == value.KindEnum {
			column := r.back.Route.Snapshot().Catalog.Table(col.Schema, col.OrgTable).Column(col.OrgName)
			s.emptyIsInvalid = column != nil && !hasEmptyMember(&column.Type)
		}
	}
	if !isExact {
		s.form = exactForm
	}
	return s
}

// charsetOf returns the character set in which a server sends a column, or "" if that may lose
// characters.
func (r *Runner) charsetOf(col wire.Column, dialect variables.Dialect) string {
	if dialect.Results == "utf8mb4" {
		return dialect.Results
	}
	flavor := gtid.MySQL
	if r.mariaDB {
		flavor = gtid.MariaDB
	}
	if collation, ok := value.CollationByID(flavor, col.Charset); ok && dialect.Results == "" {
		return collation.Charset
	}
	return ""
}

// exactQuery returns a query that returns the sources in their forms, or nil if q does that
// already. width is its number of columns.
func (r *Runner) exactQuery(
	q reading, tree parse.Query, cols []wire.Column, sources []source,
) (_ []byte, width int, _ error) {
	var edits parse.Edits
	needsOuterQuery := false
	query := onlySelect(tree)
	// An item that a server does not store has more digits than it shows. Only its own query has
	// them.
	listsItems := query != nil &&
		!slices.ContainsFunc(query.Items, func(item parse.SelectItem) bool { return item.Star })
	mayHaveOwnItems := query != nil && !query.Distinct && !q.isStored
	hasOwnItems := mayHaveOwnItems && listsItems
	hasDecimal := slices.ContainsFunc(sources, func(s source) bool { return s.typ.Kind == value.KindDecimal })
	var bits bitNames
	if hasDecimal && !r.mariaDB {
		var err error
		if bits, err = r.findBits(tree, listsItems); err != nil {
			return nil, 0, err
		}
	}
	var originals []string // the items that other clauses need as numbers
	for i, s := range sources {
		var before, after string
		var isText bool
		var err error
		isDecimal := s.typ.Kind == value.KindDecimal
		switch {
		case mayHaveOwnItems && !listsItems && isDecimal:
			err = r.checkStarDigits(tree, cols[i], q.targets(i))
		case !hasOwnItems:
		case s.form == doubleForm:
			before, after = "CAST(", " AS DOUBLE)"
			sources[i].form = textForm
		// A server stores the value by which it groups, and then has no further digits.
		case isDecimal && !r.isGroupedBy(query, i, q.sql):
			before, after, isText, err = r.allDigits(tree, query.Items[i].Expr, cols[i], q.targets(i))
		}
		if err != nil {
			return nil, 0, err
		}
		isPlainDecimal := before == "" && isDecimal
		mayBeBytes := isPlainDecimal && listsItems && !r.mariaDB
		if mayBeBytes && (bits.isChoice(query.Items[i]) || r.choosesUnknown(tree, query.Items[i].Expr)) {
			before, after = "(", ") + 0"
		}
		if before != "" {
			item, alias := query.Items[i], " AS "+value.Ident(fmt.Sprint("pelorus_", i))
			switch {
			case isText && isNamedByClause(query, i, q.sql), isDecimal && isNamedByHaving(query, item):
				if err := r.moveOriginal(&edits, query, i, len(query.Items)+len(originals), q.sql); err != nil {
					return nil, 0, err
				}
				originals = append(originals, string(item.Text(q.sql)))
				edits.Replace(item.Span, before+string(item.Expr.Range().Text(q.sql))+after+alias)
			default:
				edits.Insert(item.Expr.Range().Start, before)
				if item.Alias.Name == "" { // ORDER BY can name the item
					after += alias
				}
				edits.Insert(item.Expr.Range().End, after)
			}
		}
		needsOuterQuery = needsOuterQuery || sources[i].form != textForm
		width += sources[i].width()
	}
	if originals != nil {
		edits.Insert(query.ItemsEnd, ", "+strings.Join(originals, ", ")+" ")
	}
	if needsOuterQuery && q.isFlat && expandColumns(&edits, q.sql, query, sources) {
		needsOuterQuery = false
	}
	if !needsOuterQuery && edits.Empty() {
		return nil, width, nil
	}
	if needsOuterQuery {
		if err := r.widenStrings(&edits, query, cols, q.sql); err != nil {
			return nil, 0, err
		}
		removeCalcFoundRows(&edits, tree)
	}
	sql := edits.Apply(nil, q.sql)
	if !needsOuterQuery {
		return sql, width + len(originals), nil
	}
	// With a LIMIT, a server evaluates the query once, and keeps its order.
	if semantics.ClausesOf(tree).Limit == nil {
		edited, err := r.parseQuery(sql)
		if err != nil {
			return nil, 0, err
		}
		sql = withLimit(sql, edited, allRows)
	}
	var names, items []string
	for i, s := range sources {
		names = append(names, fmt.Sprint("c", i))
		items = append(items, s.items(names[i])...)
	}
	for i := range originals {
		names = append(names, fmt.Sprint("original", i))
	}
	return fmt.Appendf(nil, "WITH "+exactRows+" (%s) AS (%s) SELECT %s FROM "+exactRows+" LIMIT %d",
		strings.Join(names, ", "), sql, strings.Join(items, ", "), allRows), width, nil
}

// removeCalcFoundRows removes SQL_CALC_FOUND_ROWS, which an inner query may not have.
func removeCalcFoundRows(edits *parse.Edits, tree parse.Query) {
	parse.Walk(tree, func(n parse.Node) bool {
		if query, ok := n.(*parse.SelectStmt); ok {
			for _, option := range query.Options {
				if option.Name == "SQL_CALC_FOUND_ROWS" {
					edits.Replace(option.Span, " ")
				}
			}
		}
		return true
	})
}

// onlySelect returns the SELECT whose items are those of a query, or nil.
func onlySelect(tree parse.Query) *parse.SelectStmt {
	if x, ok := tree.(*parse.ParenQuery); ok && x.OrderBy == nil {
		return onlySelect(x.Query)
	}
	query, _ := tree.(*parse.SelectStmt)
	return query
}

// itemOf returns the expression for the ith value of a query, or nil if it is unknown.
func itemOf(tree parse.Query, i int) parse.Expr {
	query := onlySelect(tree)
	isStar := func(item parse.SelectItem) bool { return item.Star }
	if query == nil || i >= len(query.Items) || slices.ContainsFunc(query.Items, isStar) {
		return nil
	}
	return semantics.Unparen(query.Items[i].Expr)
}

// expandColumns gives the items of a query their forms, unless that would repeat an expression. It
// spares the temporary table of an outer query, in which a strict MySQL rejects a zero date.
func expandColumns(edits *parse.Edits, sql []byte, query *parse.SelectStmt, sources []source) (ok bool) {
	for i, s := range sources {
		if _, isColumn := query.Items[i].Expr.(*parse.ColumnRef); !isColumn && s.form != textForm {
			return false
		}
	}
	for i, s := range sources {
		if s.form != textForm {
			item := query.Items[i]
			edits.Replace(item.Span, strings.Join(s.items(string(item.Expr.Range().Text(sql))), ", "))
		}
	}
	return true
}

// strictError returns the first of the warnings that is an error when a strict server assigns or
// stores a value, or nil. Those with one of the further numbers count too.
func (r *Runner) strictError(warnings []backend.Warning, further ...uint16) error {
	i := slices.IndexFunc(warnings, func(w backend.Warning) bool {
		isOwn := w.Level == "Warning" && !w.IsFromFunction
		return isOwn && (errno.FailsStrictWrite(w.Code, r.mariaDB) || slices.Contains(further, w.Code))
	})
	if i < 0 {
		return nil
	}
	dialect, err := r.vars.Dialect()
	if err != nil || !dialect.IsStrict() {
		return err
	}
	w := warnings[i]
	err = &wire.MySQLError{Errno: w.Code, State: cmp.Or(w.State, stateOf(w.Code)), Message: w.Text}
	if w.IsInDoubt {
		return &doubtfulError{err}
	}
	return err
}
