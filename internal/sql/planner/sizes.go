package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A query that reads the statistics in information_schema.TABLES is planned twice. The first plan
// asks for the sizes of the sharded tables, and the second has them as constants. The server then
// evaluates conditions, sums and ORDER BY on the totals.

// tablesColumns are the columns of information_schema.TABLES that both flavors have, in order.
var tablesColumns = []string{
	"TABLE_CATALOG", "TABLE_SCHEMA", "TABLE_NAME", "TABLE_TYPE", "ENGINE", "VERSION", "ROW_FORMAT", "TABLE_ROWS",
	"AVG_ROW_LENGTH", "DATA_LENGTH", "MAX_DATA_LENGTH", "INDEX_LENGTH", "DATA_FREE", "AUTO_INCREMENT",
	"CREATE_TIME", "UPDATE_TIME", "CHECK_TIME", "TABLE_COLLATION", "CHECKSUM", "CREATE_OPTIONS", "TABLE_COMMENT",
}

// sizeColumns are those of tablesColumns that describe only the server's own rows.
var sizeColumns = []string{"TABLE_ROWS", "AVG_ROW_LENGTH", "DATA_LENGTH", "INDEX_LENGTH", "DATA_FREE", "AUTO_INCREMENT"}

// listsTables reports whether s is information_schema.TABLES.
func listsTables(s *semantics.Source) bool {
	return databaseColumn(s) != "" && strings.EqualFold(s.Ref.Table.Name.Name, "TABLES")
}

// requestSizes records which statistics of sharded tables a query reads, if any.
func (a *analysis) requestSizes() {
	listings := slices.DeleteFunc(a.metadataTables(), func(s *semantics.Source) bool { return !listsTables(s) })
	if len(listings) == 0 {
		return
	}
	// A star counts only in the result. Rails lists the names from a derived table with a star.
	var columns []string
	if a.Root.Open {
		columns = sizeColumns
	}
	a.b.walk(a.Root.Node, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			name := strings.ToUpper(ref.Name.Name)
			if slices.Contains(sizeColumns, name) && !slices.Contains(columns, name) {
				columns = append(columns, name)
			}
		}
		return true
	})
	if len(columns) == 0 {
		return
	}

	needed := a.neededDatabases()
	var databases []string
	for _, s := range listings {
		databases = append(databases, needed[s]...)
	}
	slices.Sort(databases)
	pattern := ""
	if len(listings) == 1 {
		pattern = a.tablePattern(listings[0])
	}
	if request := a.b.sizeRequest(slices.Compact(databases), pattern); request != nil {
		request.Counters = slices.Contains(columns, "AUTO_INCREMENT")
		a.b.root().sizes = request
		a.b.root().sizeColumns = columns
	}
}

// tablePattern returns a pattern for LIKE that matches the TABLE_NAME which the conditions require
// of a listing, or "".
func (a *analysis) tablePattern(listing *semantics.Source) string {
	ref, ok := a.constant(listing.Column("TABLE_NAME"))
	if !ok || ref.Param >= 0 {
		return ""
	}
	client := a.b.root()
	client.guardSlot(ref.Slot)
	v, err := ref.Resolve(client.src, client.slots, nil)
	// Unlike =, LIKE interprets backslashes and compares trailing spaces. Wildcards only match
	// more.
	if err != nil || v.Kind != vindex.Text || strings.ContainsAny(string(v.Raw), `\ `) {
		return ""
	}
	return string(v.Raw)
}

// sizeRequest returns the request for the sharded tables that match a pattern, which may be empty.
// It returns nil if there are none.
func (b *builder) sizeRequest(databases []string, pattern string) *plan.SizeRequest {
	// Other bytes are in the client's character set.
	if strings.ContainsFunc(pattern, func(r rune) bool { return r > '~' }) {
		pattern = ""
	}
	isWanted := func(t *vschema.Table) bool {
		return t.Placement() == vschema.Sharded && (pattern == "" || value.Like(t.Name, pattern))
	}
	request := &plan.SizeRequest{Pattern: pattern}
	for _, name := range databases {
		if db := b.database(name); db != nil && db.Sharded && slices.ContainsFunc(db.Tables(), isWanted) {
			request.Databases = append(request.Databases, name)
		}
	}
	if len(request.Databases) == 0 {
		return nil
	}
	return request
}

// statusNames has the names in SHOW TABLE STATUS for tablesColumns, starting with TABLE_NAME. That
// statement lacks TABLE_TYPE.
var statusNames = []string{
	"Name", "", "Engine", "Version", "Row_format", "Rows", "Avg_row_length", "Data_length", "Max_data_length",
	"Index_length", "Data_free", "Auto_increment", "Create_time", "Update_time", "Check_time", "Collation",
	"Checksum", "Create_options", "Comment",
}

// showTableStatus plans SHOW TABLE STATUS.
func (b *builder) showTableStatus(x *parse.ShowStmt) (*plan.Plan, error) {
	p, err := b.showDefinition(x.DB.Name, parse.TableName{}, false)
	if err != nil {
		return nil, err
	}
	b.private = true // another pattern has the same fingerprint, and may match a sharded table
	database := cmp.Or(x.DB.Name, b.env.Database)
	b.sizes = b.sizeRequest([]string{database}, x.Like)
	if b.sizes == nil {
		return p, nil
	}
	b.sizes.Counters = true

	tested := map[string]bool{}
	if x.Where != nil {
		b.walk(x.Where, func(n parse.Node) bool {
			if ref, ok := n.(*parse.ColumnRef); ok {
				tested[strings.ToLower(ref.Name.Name)] = true
			}
			return true
		})
	}
	var items []string
	testsSize := false
	for i, column := range tablesColumns[len(tablesColumns)-len(statusNames):] {
		if name := statusNames[i]; name != "" {
			items = append(items, value.Ident(column)+" AS "+value.Ident(name))
			testsSize = testsSize || tested[strings.ToLower(name)] && slices.Contains(sizeColumns, column)
		}
	}
	if !testsSize {
		b.sizes.InRows = true
		return p, nil
	}

	// The server would test the sizes of its own shard, so an equivalent query runs instead.
	if b.env.Mode.MariaDB {
		items = append(items, "`MAX_INDEX_LENGTH` AS `Max_index_length`", "`TEMPORARY` AS `Temporary`")
	}
	b.sizeColumns = sizeColumns
	totals := "SELECT " + b.columnsWithSizes() + " FROM information_schema.TABLES WHERE TABLE_SCHEMA = " +
		plan.NameList([]string{database})
	status := "SELECT " + strings.Join(items, ", ") + " FROM (" + totals + ") AS totals"
	condition := (&editor{b: b}).compile(x.Where.Range())
	p.Fast.Rewrite = plan.Wrap("SELECT * FROM ("+status+") AS `TABLES` WHERE (", condition, ") ORDER BY `Name`")
	return p, nil
}

// columnsWithSizes returns the select list for information_schema.TABLES that has Env.Sizes in
// place of the server's own statistics.
func (b *builder) columnsWithSizes() string {
	var items []string
	for _, column := range tablesColumns {
		item := value.Ident(column)
		if slices.Contains(b.root().sizeColumns, column) {
			item = sizeExpression(b.env.Sizes, column) + " AS " + item
		}
		items = append(items, item)
	}
	if b.env.Mode.MariaDB {
		items = append(items, "`MAX_INDEX_LENGTH`", "`TEMPORARY`")
	}
	return strings.Join(items, ", ")
}

// sizeExpression returns the value of a column: the one in sizes if the row's table is there, and
// otherwise the server's.
func sizeExpression(sizes plan.TableSizes, column string) string {
	// Names are compared as bytes. MariaDB ignores their case here, but not in its directories.
	var byDatabase []byte
	for _, database := range slices.Sorted(maps.Keys(sizes)) {
		var byTable []byte
		for _, table := range slices.Sorted(maps.Keys(sizes[database])) {
			if n, ok := sizes[database][table].Column(column); ok {
				byTable = fmt.Appendf(byTable, " WHEN x'%x' THEN %d", table, n)
			}
		}
		if byTable != nil {
			byDatabase = fmt.Appendf(byDatabase, " WHEN x'%x' THEN CASE CAST(TABLE_NAME AS BINARY)%s END",
				database, byTable)
		}
	}
	if byDatabase == nil {
		return value.Ident(column)
	}
	// A signed literal and an unsigned column would give a DECIMAL.
	return fmt.Sprintf("CAST(COALESCE(CASE CAST(TABLE_SCHEMA AS BINARY)%s END, %s) AS UNSIGNED)",
		byDatabase, value.Ident(column))
}
