package tabledef

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	// trialTable is the name of the temporary table. trialKey is its primary key, because servers
	// can be configured to require one.
	trialTable, trialKey = "_pelorus_trial", "_pelorus_n"
)

// ambiguousCharsets lists the character sets whose bytes may not survive a round trip through
// Unicode.
var ambiguousCharsets = []string{
	"cp932", "sjis", "ujis", "eucjpms", "big5", "gb2312", "gbk", "gb18030", "euckr", "armscii8", "tis620",
}

// lossyLiteral is a literal in a definition that may not represent its exact value.
type lossyLiteral struct {
	from, to int
	// column is the quoted column name. number is the value to insert to obtain the literal: a
	// member's number, or DEFAULT.
	column, number string
	// float is true for a FLOAT default and false for a string.
	float bool
}

// findLossyLiterals returns the lossy literals of a definition, in order.
func findLossyLiterals(d *ddl.Definition) (out []lossyLiteral) {
	ambiguous := slices.ContainsFunc(d.OptionLists(), func(options parse.Options) bool {
		return slices.Contains(ambiguousCharsets, options.Value("CHARSET"))
	})
	isLossyString := func(e parse.Expr) bool {
		literal, ok := e.(*parse.Literal)
		if !ok || literal.Kind != parse.LitString || literal.Introducer != "" {
			return false
		}
		text := d.Text[literal.Start:literal.End]
		isASCII := utf8.RuneCountInString(text) == len(text)
		isDamaged := strings.Contains(text, "?") || !utf8.ValidString(text)
		return isDamaged || ambiguous && !isASCII
	}
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		add := func(n parse.Node, number string) {
			out = append(out, lossyLiteral{
				from: n.Range().Start, to: n.Range().End, column: value.Ident(c.Name.Name), number: number,
				float: c.Type.Name == "FLOAT",
			})
		}
		switch c.Type.Name {
		case "FLOAT":
			switch e := c.Default.(type) {
			case *parse.Literal, *parse.Unary: // MySQL quotes the number, and MariaDB does not
				if strings.ContainsAny(d.Text[e.Range().Start:e.Range().End], "123456789") {
					add(e, "DEFAULT")
				}
			}
		case "ENUM", "SET", "CHAR", "VARCHAR", "BINARY", "VARBINARY":
			for i, member := range c.Type.Args {
				number := uint64(i + 1)
				if c.Type.Name == "SET" {
					number = 1 << i
				}
				if isLossyString(member) {
					add(member, strconv.FormatUint(number, 10))
				}
			}
			if isLossyString(c.Default) {
				add(c.Default, "DEFAULT")
			}
		}
	}
	return out
}

// ReadDefinition returns the exact CREATE TABLE statement of a table. The session must be
// initialized with move.SessionSQL and must not be in a transaction. If the definition has lossy
// literals, the account needs CREATE TEMPORARY TABLES on the database.
func ReadDefinition(ctx context.Context, conn *client.Conn, database, table string) (string, error) {
	name, d, err := showCreateTable(ctx, conn, database, table)
	if err != nil {
		return "", err
	}
	text := d.Text
	for _, lit := range slices.Backward(findLossyLiterals(d)) {
		var exact string
		if lit.float {
			exact, err = floatDefaultByTrial(ctx, conn, name, lit.column)
		} else {
			exact, err = literalByTrial(ctx, conn, value.Ident(database)+"."+trialTable, name, lit)
		}
		if err != nil {
			return "", fmt.Errorf("read exact value of %q in column %s of %s: %w",
				text[lit.from:lit.to], lit.column, name, err)
		}
		text = text[:lit.from] + exact + text[lit.to:]
	}
	// Other shards will run the text, and the edits have added what this server has sent.
	text = withLocalSequences(text, database)
	if text != d.Text {
		_, err = ddl.ParseDefinition(text)
	}
	return text, err
}

// ExactMembers returns exact literals, in order, for the ENUM and SET members that the server
// prints with a question mark. It has the same session requirements as ReadDefinition.
func ExactMembers(ctx context.Context, conn *client.Conn, database, table string) (out []string, err error) {
	name, d, err := showCreateTable(ctx, conn, database, table)
	if err != nil {
		return nil, err
	}
	for _, lit := range findLossyLiterals(d) {
		if lit.number == "DEFAULT" || !strings.Contains(d.Text[lit.from:lit.to], "?") {
			continue
		}
		exact, err := literalByTrial(ctx, conn, value.Ident(database)+"."+trialTable, name, lit)
		if err != nil {
			return nil, fmt.Errorf("read members of column %s of %s: %w", lit.column, name, err)
		}
		out = append(out, exact)
	}
	return out, nil
}

// showCreateTable returns the quoted name of a table and the output of SHOW CREATE TABLE.
func showCreateTable(
	ctx context.Context, conn *client.Conn, database, table string,
) (name string, d *ddl.Definition, err error) {
	name = value.Ident(database) + "." + value.Ident(table)
	_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+name)
	if err != nil {
		return "", nil, fmt.Errorf("read the definition of %s: %w", name, err)
	}
	if d, err = ddl.ParseDefinition(rows[0][1].String()); err != nil {
		return "", nil, err
	}
	// Other servers may get statements with the name in this text.
	if !strings.EqualFold(d.Name.Name.Name, table) {
		return "", nil, fmt.Errorf("read the definition of %s: the server has sent that of another table", name)
	}
	if err := CheckForeignKeys(ctx, conn, database, table, d); err != nil {
		return "", nil, fmt.Errorf("read the definition of %s: %w", name, err)
	}
	if err := checkSecondaryEngine(ctx, conn, database, table, d); err != nil {
		return "", nil, fmt.Errorf("read the definition of %s: %w", name, err)
	}
	return name, d, nil
}

// plainEngine matches what follows SECONDARY_ENGINE= in CREATE_OPTIONS, if the name is one word.
var plainEngine = regexp.MustCompile(`^"[\w$[:^ascii:]]+"( SECONDARY_LOAD="\d")?$`)

// checkSecondaryEngine returns an error if the name of a table's secondary engine may have added
// clauses to d. MySQL prints that name without quotes. Gateways refuse such a name, but a table of
// an import or an adopted server may have one.
func checkSecondaryEngine(ctx context.Context, conn *client.Conn, database, table string, d *ddl.Definition) error {
	if d.Options.Get("SECONDARY_ENGINE") == nil {
		return nil
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT CREATE_OPTIONS FROM information_schema.TABLES"+
		" WHERE TABLE_SCHEMA = "+value.String(database)+" AND TABLE_NAME = "+value.String(table))
	if err != nil {
		return err
	}
	var engine string
	if len(rows) > 0 {
		_, engine, _ = strings.Cut(rows[0][0].String(), "SECONDARY_ENGINE=")
	}
	if !plainEngine.MatchString(engine) {
		return errors.New("its SECONDARY_ENGINE is not a plain name; run ALTER TABLE ... SECONDARY_ENGINE = NULL")
	}
	return nil
}

// CheckForeignKeys returns an error if d has a foreign key into another database that the table
// lacks. MariaDB prints some names and strings without escaping, so they can forge one. Gateways
// refuse those, but a table of an import or an adopted server may have them.
func CheckForeignKeys(ctx context.Context, conn *client.Conn, database, table string, d *ddl.Definition) error {
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](d.Elements) {
		if !conn.IsMariaDB() || key.Parent.Schema.Name == "" {
			continue
		}
		_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM information_schema.KEY_COLUMN_USAGE"+
			" WHERE TABLE_SCHEMA = "+value.String(database)+" AND TABLE_NAME = "+value.String(table)+
			" AND REFERENCED_TABLE_SCHEMA = BINARY "+value.String(key.Parent.Schema.Name)+
			" AND REFERENCED_TABLE_NAME = BINARY "+value.String(key.Parent.Name.Name))
		if err != nil {
			return err
		}
		if len(rows) == 0 {
			return fmt.Errorf("the server prints a foreign key %q that the table lacks; "+
				"remove the quotes from the names and expressions in the table's definition", key.Name.Name)
		}
	}
	return nil
}

// literalByTrial returns the exact literal for a value by inserting it into a temporary table with
// the same column.
func literalByTrial(
	ctx context.Context, conn *client.Conn, temporary, table string, lit lossyLiteral,
) (literal string, err error) {
	create := "CREATE TEMPORARY TABLE " + temporary + " (" + trialKey + " INT PRIMARY KEY) SELECT 0 AS " +
		trialKey + ", "
	_, err = conn.Exec(ctx, create+lit.column+" FROM "+table+move.NoView+" LIMIT 0")
	if errno.Is(err, errno.BadField) {
		var all string
		if all, err = allColumns(ctx, conn, table); err == nil {
			_, err = conn.Exec(ctx, create+all+" FROM "+table+move.NoView+" LIMIT 0")
		}
	}
	if err != nil {
		return "", err
	}
	defer func() {
		_, dropErr := conn.Exec(ctx, "DROP TEMPORARY TABLE "+temporary)
		err = errors.Join(err, dropErr)
	}()
	const unchecked = "/*M! SET STATEMENT check_constraint_checks = 0 FOR */ " // only MariaDB copies column constraints
	if _, err := conn.Exec(ctx,
		unchecked+"INSERT INTO "+temporary+" ("+trialKey+", "+lit.column+") VALUES (0, "+lit.number+")"); err != nil {
		return "", err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT HEX("+lit.column+") FROM "+temporary)
	if err != nil {
		return "", err
	}
	if len(rows) != 1 || rows[0][0].IsNull() {
		return "", errors.New("the server returned no value")
	}
	return "x'" + value.Word(rows[0][0].String()) + "'", nil
}

// allColumns returns a select list of all columns, including the invisible ones that * omits.
func allColumns(ctx context.Context, conn *client.Conn, table string) (string, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW COLUMNS FROM "+table)
	names := make([]string, len(rows))
	for i, row := range rows {
		names[i] = value.Ident(row[0].String())
	}
	return strings.Join(names, ", "), err
}

// floatDefaultByTrial returns a FLOAT default with full precision, which a temporary table would
// not preserve.
func floatDefaultByTrial(ctx context.Context, conn *client.Conn, table, column string) (literal string, err error) {
	exact, from := "SELECT DEFAULT("+column+") * 1e0", " FROM "+table+move.NoView
	for _, query := range []string{
		exact + from + " LIMIT 1",
		// An aggregate has a row even if the table is empty.
		exact + ", COUNT(*)" + from,
		// In that row, MariaDB returns NULL for a NOT NULL column. A derived table makes it an
		// ordinary row, and inherits the default.
		exact + " FROM (SELECT " + column + ", COUNT(*)" + from + ") AS " + trialTable,
	} {
		_, rows, err := conn.QueryAll(ctx, query)
		if err != nil {
			return "", err
		}
		if len(rows) > 0 && !rows[0][0].IsNull() {
			if !value.IsScalar(rows[0][0]) {
				return "", errors.New("the server returned no number")
			}
			return rows[0][0].String(), nil
		}
	}
	return "", errors.New("the server returned no value")
}
