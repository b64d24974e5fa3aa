// Package rewrite substitutes session state into a statement before it is planned: user variables,
// LAST_INSERT_ID(), CONNECTION_ID(), USER() and similar. Servers do not have these values, because
// a session is not tied to a server connection. The package also formats SQL literals that have the
// same meaning under every sql_mode.
//
// It edits the client's original text instead of printing a syntax tree. It is stateless and does
// not evaluate expressions.
package rewrite

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Values is the session state available for substitution.
type Values struct {
	User, Host    string
	AccountHost   string // the host pattern of the account; "" means %
	Definer       string // the user in place of User for CURRENT_USER, or ""
	Database      string // "" when none is selected
	Version       string // as announced; a 5.5.5- prefix is dropped
	ConnectionID  uint32
	LastInsertID  uint64
	FoundRows     uint64
	RowCount      int64  // -1 after a result set or an error
	TxnMode       string // transaction_mode
	DDLStrategy   string
	ReadSplitting string
	ReadAtomicity string
	MaxReplicaLag time.Duration
	Warnings      int // count for all levels
	Errors        int // count for level Error
	WaitTimeout   time.Duration
	WriteTimeout  time.Duration // net_write_timeout
	MaxPacket     int           // maximum command size in bytes
	// UserVars maps lower-case names to SQL literals.
	UserVars map[string]string
	// TypedVars has expressions with the exact types of some of those variables.
	TypedVars map[string]string
	// KeepVars leaves user variables in the text, for a server to which they are copied.
	KeepVars bool
	// KeyVarsOnly replaces only the user variables that are compared with a column for equality.
	KeyVarsOnly bool
	// Assigned lists the user variables that stored code assigns during the statement.
	Assigned []string
	// OwnCollation returns the collation of a user variable that differs from a literal's, or "".
	// It may be nil.
	OwnCollation func(name string) string
	// Collation, unless it is "", is the connection's. It counts as the OwnCollation of all other
	// strings.
	Collation string
	// HasCollation, if it is not nil, leaves such a variable in the text unless it is only stored,
	// or is compared with a column for which HasCollation is true. A literal takes the column's
	// collation.
	HasCollation func(column, collation string) bool
	// Tables has the tables of the statement, or is nil until a plan has shown them. A variable
	// becomes props.NonConstant if one of its Result.Comparisons with them depends on that.
	Tables []*catalog.Table

	Completion string // completion_type
	// LockHolders maps server connection IDs to client IDs. It may be nil.
	LockHolders func() map[uint32]uint32
	// SystemTable returns the rows of a table that the gateway provides, or nil. It may be nil.
	SystemTable func(parse.TableName) *Rows
	// HasIndexTables reports whether information_schema can list the tables of global indexes. It
	// may be nil.
	HasIndexTables func() bool
	// Role returns the value of CURRENT_ROLE(), or "" for NULL. It may be nil.
	Role func() string
	// Binlog is nil unless the cluster has a merged binlog, or the client expects one.
	Binlog Binlog
}

func (v *Values) currentUser() string {
	return cmp.Or(v.Definer, v.User) + "@" + cmp.Or(v.AccountHost, "%")
}

// currentRole returns the literal for CURRENT_ROLE(), or false if it is unknown.
func (v *Values) currentRole() (string, bool) {
	if v.Role == nil {
		return "", false
	}
	if role := v.Role(); role != "" {
		return String(role), true
	}
	return "NULL", true
}

// Result describes a rewritten statement and its use of session state.
type Result struct {
	SQL []byte // the changed text; nil when nothing was changed
	// Replaced has the lower-case names of the user variables that were replaced by their values.
	Replaced map[string]bool
	// LosesCollation is true if one of those has an OwnCollation, which may affect the statement.
	LosesCollation bool
	// UsesString is true if one of them is a string with the connection's collation, and is not
	// only stored.
	UsesString bool
	// Comparisons lists the columns with which the replaced variables are compared.
	Comparisons []Comparison
	Locks       Locks
	// CalcFoundRows is true if the statement has SQL_CALC_FOUND_ROWS.
	CalcFoundRows bool
	// ListsClients is true if SQL has the rows of the process list, or other Rows with ShowsOthers.
	ListsClients bool
	// Err says why a value of Values.Binlog or a system table is missing. The statement must not
	// run then.
	Err error
}

// Locks describes how a statement uses named locks.
type Locks uint8

// Values of Locks.
const (
	NoLocks       Locks = iota
	InspectsLocks       // IS_FREE_LOCK, IS_USED_LOCK: must run where the locks are
	ReleasesLock        // RELEASE_LOCK, RELEASE_ALL_LOCKS
	AcquiresLock        // GET_LOCK: reserves the connection
)

// Statement replaces references to session state with their values. It adds aliases so that the
// result column names stay the same. sql is the text of stmt; neither is modified.
func Statement(stmt parse.Statement, sql []byte, mode parse.Mode, v *Values) *Result {
	if d := ddlOf(stmt); d != nil && d.Object == "VIEW" {
		return &Result{} // the definition must not keep this session's values
	}
	return rewrite(stmt, sql, namedItems(stmt), mode, v)
}

// Expr returns an expression's text with session state substituted, and its use of named locks.
func Expr(e parse.Expr, sql []byte, mode parse.Mode, v *Values) (string, Locks, error) {
	const verb = "SELECT "
	span := e.Range()
	text := []byte(verb + string(span.Text(sql)))
	stmt, err := parse.Parse(text, mode)
	if err != nil {
		return "", NoLocks, err
	}
	r := rewrite(stmt, text, nil, mode, v)
	if r.SQL != nil {
		text = r.SQL
	}
	return string(text[len(verb):]), r.Locks, r.Err
}

// rewrite performs the substitution and adds an alias to each of items whose column name would
// change.
func rewrite(stmt parse.Statement, sql []byte, items []parse.SelectItem, mode parse.Mode, v *Values) *Result {
	w := &rewriter{
		v: v, out: &Result{Replaced: map[string]bool{}}, mariaDB: mode.MariaDB, assigned: map[string]bool{},
		plain: map[parse.Node]bool{}, keys: map[parse.Node]string{},
		operands: map[parse.Node]bool{}, stored: map[parse.Node]bool{}, stmt: stmt, sql: sql, mode: mode,
	}
	parse.Walk(stmt, w.collect)
	definesColumns := ddlOf(stmt) != nil
	var edits parse.Edits
	var changed []parse.Span
	// Insertions at one offset keep their order, so a filter opens before the edits of the
	// condition that it encloses, and closes after them.
	filters := w.indexTableFilters(stmt)
	for _, f := range filters {
		edits.Insert(f.span.Start, f.before)
		changed = append(changed, f.span)
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		// The server returns its own connection ID, which means nothing to a client.
		if f, ok := n.(*parse.FuncCall); ok && f.Name == "IS_USED_LOCK" && f.Schema.Name == "" {
			edits.Insert(f.Start, "CAST(CASE COALESCE(")
			edits.Insert(f.End, ", 0)"+w.lockHolderCases())
			changed = append(changed, f.Span)
		}
		text, ok := w.value(n)
		// The call is never evaluated, but gives the column its length and nullability.
		if ok && definesColumns && returnsName(n) {
			text = "IF(TRUE, " + text + ", " + string(n.Range().Text(sql)) + ")"
		}
		if ok {
			edits.Replace(n.Range(), text)
			changed = append(changed, n.Range())
		}
		// A server spells a column of this table as the query does, but can spell one of a derived
		// table as that table does.
		if _, isTable := n.(*parse.TableRef); isTable && ok && w.out.ListsClients {
			changed = append(changed, bareColumns(items)...)
		}
		return !ok
	})
	for _, f := range filters {
		edits.Insert(f.span.End, f.after)
	}
	if len(changed) > 0 {
		keepNames(&edits, sql, items, changed, mode)
		w.out.SQL = edits.Apply(nil, sql)
	}
	return w.out
}

// ddlOf returns a DDL statement, which may be inside MariaDB's SET STATEMENT, or nil.
func ddlOf(stmt parse.Statement) *parse.DDLStmt {
	if set, ok := stmt.(*parse.SetStmt); ok {
		return ddlOf(set.Body)
	}
	x, _ := stmt.(*parse.DDLStmt)
	return x
}

// returnsName reports whether n is a function that returns the name of a database or an account.
// Its type is the same on all servers, and wider than that of a literal.
func returnsName(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.FuncCall:
		return slices.Contains([]string{"DATABASE", "SCHEMA", "USER", "SESSION_USER", "SYSTEM_USER", "CURRENT_USER"},
			x.Name)
	case *parse.ColumnRef:
		return strings.EqualFold(x.Name.Name, "CURRENT_USER")
	}
	return false
}

// bareColumns returns the spans of the items that are only a column's name.
func bareColumns(items []parse.SelectItem) (spans []parse.Span) {
	for _, it := range items {
		if ref, ok := it.Expr.(*parse.ColumnRef); ok {
			spans = append(spans, ref.Span)
		}
	}
	return spans
}

// KeepNames adds aliases, so that the columns of a statement keep their names when the changed
// spans are replaced.
func KeepNames(edits *parse.Edits, stmt parse.Statement, sql []byte, changed []parse.Span, mode parse.Mode) {
	if len(changed) > 0 {
		keepNames(edits, sql, namedItems(stmt), changed, mode)
	}
}

// keepNames adds an alias to each item that contains a changed span. It sorts changed.
func keepNames(edits *parse.Edits, sql []byte, items []parse.SelectItem, changed []parse.Span, mode parse.Mode) {
	// A statement can have very many of both, so each item searches only the spans that start in
	// it.
	startsAt := func(s parse.Span, offset int) int { return cmp.Compare(s.Start, offset) }
	slices.SortFunc(changed, func(a, b parse.Span) int { return startsAt(a, b.Start) })
	for _, it := range items {
		from, _ := slices.BinarySearchFunc(changed, it.Start, startsAt)
		to, _ := slices.BinarySearchFunc(changed, it.End+1, startsAt)
		inside := func(s parse.Span) bool { return s.End <= it.End }
		if !it.Star && it.End == it.Expr.Range().End && slices.ContainsFunc(changed[from:to], inside) {
			edits.Insert(it.End, " AS "+value.Ident(asIdentifier(parse.ColumnName(sql, it, mode))))
		}
	}
}

// asIdentifier replaces the characters beyond utf8mb3 with "?", as a server does when it derives a
// name. MariaDB rejects them in an alias.
func asIdentifier(name string) string {
	if !utf8.ValidString(name) { // the client has another character set
		return name
	}
	return strings.Map(func(r rune) rune {
		if utf8.RuneLen(r) == utf8.UTFMax {
			return '?'
		}
		return r
	}, name)
}

// lockHolderCases translates the server's ID of a lock holder to the ID that clients know. A holder
// that is not a client of this gateway gets the highest ID.
func (w *rewriter) lockHolderCases() string {
	text := fmt.Appendf(nil, " WHEN 0 THEN NULL WHEN CONNECTION_ID() THEN %d", w.v.ConnectionID)
	if w.v.LockHolders != nil {
		for server, client := range w.v.LockHolders() {
			text = fmt.Appendf(text, " WHEN %d THEN %d", server, client)
		}
	}
	if w.mariaDB {
		return string(text) + " ELSE 2147483647 END AS SIGNED)"
	}
	return string(text) + " ELSE 4294967295 END AS UNSIGNED)"
}

// rewriter holds the state for rewriting one statement.
type rewriter struct {
	v            *Values
	out          *Result
	sql          []byte
	mode         parse.Mode
	mariaDB      bool
	assigned     map[string]bool // lower-case names of user variables that the statement assigns
	setsInsertID bool
	// listsTables is true if the statement may read one of tableListings, or triggerListing.
	listsTables bool
	// plain contains the values that are only compared or stored. Their type does not matter, and
	// the planner needs a literal to route by them.
	plain  map[parse.Node]bool
	stored map[parse.Node]bool   // those of them that are assigned to a column
	keys   map[parse.Node]string // the variables that are compared with a column, and its name
	// compared is the result of Comparisons for stmt, or nil until a variable is replaced.
	compared map[parse.Span][]Comparison
	stmt     parse.Statement
	// operands contains the variables that are operands of arithmetic.
	operands map[parse.Node]bool
	// repeatedBytes is the size of the values that have replaced a variable for a second time.
	repeatedBytes int
}

func (w *rewriter) markKeys(column parse.Expr, values ...parse.Expr) {
	ref, ok := column.(*parse.ColumnRef)
	for _, e := range values {
		if _, variable := e.(*parse.Variable); ok && variable {
			w.keys[e] = ref.Name.Name
		}
	}
}

func (w *rewriter) markOperands(list ...parse.Expr) {
	for _, e := range list {
		switch x := e.(type) {
		case *parse.Paren:
			w.markOperands(x.Expr)
		case *parse.Variable:
			w.operands[e] = true
		}
	}
}

func (w *rewriter) markPlain(list ...parse.Expr) {
	for _, e := range list {
		switch x := e.(type) {
		case *parse.Paren:
			w.markPlain(x.Expr)
		case *parse.FuncCall, *parse.Variable:
			w.plain[e] = true
		}
	}
}

func (w *rewriter) markStored(list ...parse.Expr) {
	w.markPlain(list...)
	for _, e := range list {
		if _, ok := e.(*parse.Variable); ok {
			w.stored[e] = true
		}
	}
}

// unsigned returns a BIGINT UNSIGNED expression to replace n.
func (w *rewriter) unsigned(n parse.Node, value uint64) string {
	if w.plain[n] {
		return strconv.FormatUint(value, 10)
	}
	return fmt.Sprintf("(%d | 0)", value)
}

// signed returns an expression with the type and the deprecation warning of the call n.
func (w *rewriter) signed(n *parse.FuncCall, value int64) string {
	if w.plain[n] {
		return strconv.FormatInt(value, 10)
	}
	return fmt.Sprintf("COALESCE(%d, %s())", value, n.Name)
}

// collect records the statement's variable assignments, named lock functions and
// SQL_CALC_FOUND_ROWS.
func (w *rewriter) collect(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.TableRef:
		w.listsTables = w.listsTables || w.isTableListing(x.Table)
	case *parse.TableStmt:
		w.listsTables = w.listsTables || w.isTableListing(x.Table)
	case *parse.InsertStmt:
		for _, row := range x.Rows {
			w.markStored(row.Values...)
		}
		for _, a := range x.Set {
			w.markStored(a.Value)
		}
	case *parse.UpdateStmt:
		for _, a := range x.Set {
			w.markStored(a.Value)
		}
	case *parse.InExpr:
		w.markPlain(x.List...)
		w.markKeys(x.Expr, x.List...)
	case *parse.Binary:
		if x.Op == "=" || x.Op == "<=>" {
			w.markPlain(x.Left, x.Right)
			w.markKeys(x.Left, x.Right)
			w.markKeys(x.Right, x.Left)
		}
		switch x.Op {
		case "+", "-", "*", "/", "DIV", "MOD":
			w.markOperands(x.Left, x.Right)
		}
		if v, ok := x.Left.(*parse.Variable); ok && x.Op == ":=" && !v.System {
			w.assigned[strings.ToLower(v.Name)] = true
		}
	case *parse.SelectStmt:
		for _, o := range x.Options {
			w.out.CalcFoundRows = w.out.CalcFoundRows || o.Name == "SQL_CALC_FOUND_ROWS"
		}
	case *parse.CallStmt:
		w.markPlain(x.Args...)
		for _, a := range x.Args { // a variable argument may be an OUT parameter
			if v, ok := a.(*parse.Variable); ok && !v.System {
				w.assigned[strings.ToLower(v.Name)] = true
			}
		}
	case *parse.FuncCall:
		switch x.Name {
		case "LAST_INSERT_ID":
			w.setsInsertID = w.setsInsertID || len(x.Args) > 0
		case "GET_LOCK":
			w.out.Locks = AcquiresLock
		case "RELEASE_LOCK", "RELEASE_ALL_LOCKS":
			w.out.Locks = max(w.out.Locks, ReleasesLock)
		case "IS_USED_LOCK", "IS_FREE_LOCK":
			w.out.Locks = max(w.out.Locks, InspectsLocks)
		}
	}
	return true
}

// namedItems returns the select items that give columns their names.
func namedItems(stmt parse.Statement) []parse.SelectItem {
	items := slices.Clone(topItems(stmt))
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Derived:
			items = append(items, topItems(x.Query)...)
		case *parse.SelectStmt:
			for i := 0; x.With != nil && i < len(x.With.CTEs); i++ {
				items = append(items, topItems(x.With.CTEs[i].Query)...)
			}
		}
		return true
	})
	return items
}

func topItems(stmt parse.Statement) []parse.SelectItem {
	for {
		switch q := stmt.(type) {
		case *parse.SelectStmt:
			return q.Items
		case *parse.InsertStmt:
			return q.Returning
		case *parse.DeleteStmt:
			return q.Returning
		case *parse.DDLStmt:
			stmt = q.Query
		case *parse.SetStmt: // MariaDB's SET STATEMENT ... FOR
			stmt = q.Body
		case *parse.SetOpStmt:
			stmt = q.Left
		case *parse.ParenQuery:
			stmt = q.Query
		default:
			return nil
		}
	}
}

// value returns the replacement text for n if n refers to session state.
func (w *rewriter) value(n parse.Node) (string, bool) {
	if w.v.Binlog != nil {
		if text, ok := w.binlogValue(n); ok {
			return text, true
		}
	}
	switch x := n.(type) {
	case *parse.Variable:
		if x.System {
			return w.systemVariable(x)
		}
		return w.userVariable(x)
	case *parse.FuncCall:
		if x.Schema.Name != "" {
			return "", false
		}
		return w.function(x)
	case *parse.TableRef:
		return w.systemTable(x)
	case *parse.ColumnRef:
		if x.Table.Name.Name == "" && strings.EqualFold(x.Name.Name, "CURRENT_USER") {
			return String(w.v.currentUser()), true
		}
	}
	return "", false
}

func (w *rewriter) userVariable(x *parse.Variable) (string, bool) {
	name := strings.ToLower(x.Name)
	column, isKey := w.keys[x]
	wanted := !w.v.KeepVars && (!w.v.KeyVarsOnly || isKey)
	// A variable that the statement assigns has no single value.
	if !wanted || w.assigned[name] || slices.Contains(w.v.Assigned, name) {
		return "", false
	}
	if w.v.OwnCollation != nil && !w.stored[x] {
		collation := w.v.OwnCollation(name)
		if collation == "" && strings.HasSuffix(w.v.UserVars[name], "'") {
			w.out.UsesString = true
			collation = w.v.Collation
		}
		switch {
		case collation == "":
		case w.v.HasCollation == nil:
			w.out.LosesCollation = true
		case !isKey || !w.v.HasCollation(column, collation):
			return "", false
		}
	}
	literal, ok := w.v.UserVars[name]
	// A short statement can name a large variable thousands of times. The server needs one copy.
	if w.out.Replaced[name] {
		const maxRepeatedBytes = 1 << 20
		w.repeatedBytes += len(literal)
		if w.repeatedBytes > maxRepeatedBytes {
			return "", false
		}
	}
	w.out.Replaced[name] = true
	sql := "NULL"
	if ok {
		sql = "(" + VariableValue(literal) + ")"
	}
	// In arithmetic, it matters whether 5 is unsigned or a decimal. The typed form of a string is
	// not used, because its COLLATE clause would override the collation of a column.
	typed := w.v.TypedVars[name]
	if isNumber := strings.HasPrefix(typed, "CAST("); isNumber && w.operands[x] {
		sql = "(" + typed + ")"
	}
	if w.isConvertedAsLiteral(x, cmp.Or(literal, "NULL")) {
		return props.NonConstant(sql), true
	}
	return sql, true
}

func (w *rewriter) function(x *parse.FuncCall) (string, bool) {
	v := w.v
	switch x.Name {
	case "LAST_INSERT_ID":
		// If the statement sets the value itself, only the server knows it.
		if len(x.Args) == 0 && !w.setsInsertID {
			return w.unsigned(x, v.LastInsertID), true
		}
	case "ROW_COUNT":
		return w.signed(x, v.RowCount), true
	case "FOUND_ROWS":
		return w.signed(x, int64(v.FoundRows)), true
	case "CONNECTION_ID":
		if w.mariaDB && !w.plain[x] { // INT UNSIGNED
			return fmt.Sprintf("CAST(%d AS UNSIGNED)", v.ConnectionID), true
		}
		return w.unsigned(x, uint64(v.ConnectionID)), true
	case "DATABASE", "SCHEMA":
		if len(x.Args) == 0 {
			if v.Database == "" {
				return "NULL", true
			}
			return String(v.Database), true
		}
	case "USER", "SESSION_USER", "SYSTEM_USER":
		if len(x.Args) == 0 {
			return String(v.User + "@" + v.Host), true
		}
	case "CURRENT_USER":
		return String(v.currentUser()), true
	case "CURRENT_ROLE":
		return v.currentRole()
	case "VERSION":
		return String(ShownVersion(v.Version)), true
	}
	return "", false
}

func (w *rewriter) systemVariable(x *parse.Variable) (string, bool) {
	v := w.v
	switch x.Name {
	case "version":
		return String(ShownVersion(v.Version)), true
	case "version_comment":
		return String("Pelorus"), true
	case "hostname":
		return String("pelorus"), true
	case "completion_type":
		return String(v.Completion), x.Scope != "GLOBAL"
	case "read_splitting":
		return String(v.ReadSplitting), true
	case "read_atomicity":
		return String(v.ReadAtomicity), true
	case "max_replica_lag":
		return w.unsigned(x, uint64(v.MaxReplicaLag.Seconds())), true
	case "ddl_strategy":
		return String(v.DDLStrategy), true
	case "transaction_mode":
		return String(v.TxnMode), true
	case "last_insert_id", "identity":
		return w.unsigned(x, v.LastInsertID), true
	case "warning_count":
		return w.unsigned(x, uint64(v.Warnings)), true
	case "error_count":
		return w.unsigned(x, uint64(v.Errors)), true
	case "net_write_timeout":
		return w.unsigned(x, uint64(v.WriteTimeout.Seconds())), x.Scope != "GLOBAL"
	case "wait_timeout":
		return w.unsigned(x, uint64(v.WaitTimeout.Seconds())), true
	// A command must pass both the gateway and the server.
	case "max_allowed_packet":
		// LEAST of a signed and an unsigned integer is a DECIMAL.
		return "(LEAST(@@max_allowed_packet, " + strconv.Itoa(v.MaxPacket) + ") | 0)", true
	// The query may run on a replica, from which a driver would conclude that it cannot write.
	case "read_only", "super_read_only", "innodb_read_only":
		return "0", true
	case "gtid_mode":
		return String("OFF"), true
	case "gtid_executed", "gtid_purged":
		return "''", true
	case "pseudo_thread_id":
		return w.unsigned(x, uint64(v.ConnectionID)), true
	}
	return "", false
}

// ShownVersion returns the version as VERSION() reports it, without the prefix that MariaDB 10 adds
// in the handshake.
func ShownVersion(announced string) string { return strings.TrimPrefix(announced, "5.5.5-") }

// VersionNumber turns 9.7.4-pelorus or 5.5.5-10.11.19-MariaDB into the number that versioned
// comments compare with.
func VersionNumber(announced string) int {
	var n [3]int
	for i, f := range strings.SplitN(ShownVersion(announced), ".", 3) {
		end := 0
		for end < len(f) && f[end] >= '0' && f[end] <= '9' {
			end++
		}
		n[i], _ = strconv.Atoi(f[:end]) // 0 if there are no digits
	}
	return n[0]*10000 + n[1]*100 + n[2]
}

// EndsTransaction reports whether st causes an implicit commit.
func EndsTransaction(st parse.Statement) bool {
	if d := ddlOf(st); d != nil {
		return !d.Temporary && d.Verb != "CHECKSUM"
	}
	_, isLock := st.(*parse.LockTablesStmt)
	return isLock
}

// IsTemporaryDDL reports whether st creates or drops a temporary table.
func IsTemporaryDDL(st parse.Statement) bool {
	d := ddlOf(st)
	return d != nil && d.Temporary
}

// NameParams adds aliases, so that columns keep their names when placeholders become literals.
func NameParams(stmt parse.Statement, sql []byte, mode parse.Mode) []byte {
	var params []parse.Span
	parse.Walk(stmt, func(n parse.Node) bool {
		if p, ok := n.(*parse.Param); ok {
			params = append(params, p.Span)
		}
		return true
	})
	var edits parse.Edits
	keepNames(&edits, sql, namedItems(stmt), params, mode)
	return edits.Apply(nil, sql)
}
