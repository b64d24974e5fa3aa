package misread

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// probe makes a table that shows the mode in which the statement was parsed, by its comment, and
// the mode in which it ran, by its default. A server logs the second one.
const probe = `CREATE TABLE shop.probe COMMENT '\\' SELECT @@sql_mode LIKE '%BACKSLASH%' AS ran_without_escapes`

// randomCode returns statements that use dynamic SQL, settings and control flow in any order.
func randomCode(random *rand.Rand, depth int) string {
	simple := []string{
		probe, "SET sql_mode = 'NO_BACKSLASH_ESCAPES'", "SET sql_mode = ''", "CALL shop.other()",
		"SIGNAL SQLSTATE '45000'",
		"SET @q = @probe", "SET @q = @change", "SET @q = 'DO 1'", "SET @q = 'CALL shop.other()'",
		"SET @q = " + value.String(probe), "DO shop.poison()",
		"PREPARE s FROM @q", "PREPARE u FROM @q", "EXECUTE s", "EXECUTE u", "PREPARE s FROM @q; EXECUTE s",
	}
	nested := []string{
		"IF @q THEN %s END IF", "IF @q THEN DO 1; ELSE %s END IF", "REPEAT %s SET @n = @n + 1; UNTIL @n > 1 END REPEAT",
		"BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN %s END; %s END",
		"BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN %s END; %s END",
	}
	var code strings.Builder
	for range 1 + random.IntN(4) {
		statement := simple[random.IntN(len(simple))]
		if depth > 0 && random.IntN(4) == 0 {
			var parts []any
			form := nested[random.IntN(len(nested))]
			for range strings.Count(form, "%s") {
				parts = append(parts, randomCode(random, depth-1))
			}
			statement = fmt.Sprintf(form, parts...)
		}
		code.WriteString(statement + "; ")
	}
	return code.String()
}

// TestAcceptedCodeOnServers runs random procedures. None that is accepted may run DDL in
// another mode than it was parsed in. Some that it refuses must, or the test would prove nothing.
func TestAcceptedCodeOnServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: server.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		exec := func(statements ...string) {
			for _, sql := range statements {
				if _, err := c.Exec(t.Context(), sql); err != nil {
					t.Fatal(err)
				}
			}
		}
		exec("SET GLOBAL read_only = 0", "SET sql_log_bin = 0", "CREATE DATABASE shop",
			"CREATE FUNCTION shop.poison() RETURNS INT NO SQL RETURN (@q := @change)",
			"SET sql_mode = NO_BACKSLASH_ESCAPES", "CREATE PROCEDURE shop.other() PREPARE s FROM @probe",
			fmt.Sprintf("SET @probe = CAST(x'%x' AS CHAR), @change = 'SET sql_mode = NO_BACKSLASH_ESCAPES'", probe))
		random := testenv.Rand(t)
		var acceptedProbes, refusedMisreads int
		for range 3000 {
			code := randomCode(random, 2)
			exec("SET sql_mode = '', @n = 0, @q = @probe", "DROP TABLE IF EXISTS shop.probe",
				"DROP PROCEDURE IF EXISTS shop.p", "CREATE PROCEDURE shop.p() BEGIN "+code+"END", "CALL shop.other()")
			_, _ = c.Exec(t.Context(), "CALL shop.p()") // many fail, which is part of their control flow
			_, rows, err := c.QueryAll(t.Context(), "SELECT ran_without_escapes + 1 <> LENGTH(TABLE_COMMENT) FROM "+
				"shop.probe, information_schema.TABLES WHERE TABLE_SCHEMA = 'shop' AND TABLE_NAME = 'probe'")
			if err != nil { // the code has not reached a probe
				continue
			}
			// The spelling alone would refuse every probe, and so hide mistakes about the flow.
			isAccepted := checkProcedure(strings.ReplaceAll(code, `\`, ""), c.IsMariaDB()) == nil
			isMisread := rows[0][0].String() == "1"
			switch {
			case isMisread && isAccepted:
				t.Fatalf("the check accepts %s", code)
			case isMisread:
				refusedMisreads++
			case isAccepted:
				acceptedProbes++
			}
		}
		t.Logf("%d accepted procedures have run DDL, and %d refused ones were misread", acceptedProbes, refusedMisreads)
		if min(acceptedProbes, refusedMisreads) < 10 {
			t.Error("too few procedures of one kind")
		}
	})
}

// hostileOperands have the word leak, and each character that could end the quotes around it.
func hostileOperands() (operands []string) {
	for _, text := range []string{"' leak '", `\' leak '`, "` leak `", `" leak "`, "\u00e9'' leak ''", "a leak"} {
		literal, name := value.String(text), value.Ident(text)
		operands = append(operands, literal, "N"+literal, "_utf8mb4"+literal, "_binary "+literal,
			fmt.Sprintf("x'%x'", text), fmt.Sprintf("_latin1 x'%x'", text),
			"@"+name, "(@"+name+" := 1)", "(@"+literal+" := 1)", "@@"+name+".key_buffer_size",
			"@@GLOBAL."+name+".key_buffer_size", "@@GLOBAL."+literal+".key_buffer_size")
	}
	return operands
}

// TestAcceptedExpressionsOnServers has servers print hostile strings and names, as the operands of
// every function and of the special forms. None that Check accepts may come back as code.
func TestAcceptedExpressionsOnServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: server.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		query := func(sql string) (lastColumn []string) {
			_, rows, err := c.QueryAll(t.Context(), sql)
			if err != nil {
				t.Fatal(err)
			}
			for _, row := range rows {
				lastColumn = append(lastColumn, row[len(row)-1].String())
			}
			return lastColumn
		}
		query("SET GLOBAL read_only = 0")
		query("SET sql_log_bin = 0")
		query("CREATE DATABASE shop")
		var expressions []string
		for _, operand := range hostileOperands() {
			for _, form := range []string{
				"?", "CONCAT(?)", "? COLLATE utf8mb4_bin", "BINARY ?", "'a' LIKE ? ESCAPE ?", "TRIM(LEADING ? FROM ?)",
				"CASE ? WHEN ? THEN ? END", "CONVERT(? USING latin1)", "CAST(? AS CHAR)", "CAST(? AS DATE)", "DATE ?",
				"{d ?}", "? IN (?, ?)", "? REGEXP ?", "? + INTERVAL ? DAY", "WEIGHT_STRING(? AS CHAR(9))",
				"COLUMN_CREATE(?, ? AS CHAR)", "COLUMN_GET(?, ? AS CHAR)", "JSON_VALUE('1', '$' DEFAULT ? ON EMPTY)",
			} {
				expressions = append(expressions, strings.ReplaceAll(form, "?", operand))
			}
		}
		if c.IsMariaDB() {
			const operand = `'\\'' leak ` + "` leak" + `'`
			for _, function := range query("SELECT `FUNCTION` FROM information_schema.SQL_FUNCTIONS") {
				for n := range 4 {
					expressions = append(expressions, function+"("+strings.Repeat(operand+", ", n)+operand+")")
				}
			}
		}
		mode := parse.Mode{MariaDB: c.IsMariaDB()}
		var accepted, refusedLeaks int
		charsets := []string{"utf8mb4", "latin1", "binary"}
		for i := range len(charsets) * len(expressions) {
			query("SET character_set_connection = " + charsets[i%len(charsets)])
			expression := expressions[i/len(charsets)]
			sql := "CREATE TEMPORARY TABLE shop.t (a BLOB DEFAULT (" + expression + "))"
			query("DROP TEMPORARY TABLE IF EXISTS shop.t")
			var printed string
			// MariaDB parses its own text at once, and quotes it in the error.
			if _, err := c.Exec(t.Context(), sql); err == nil {
				printed = query("SHOW CREATE TABLE shop.t")[0]
			} else if errno.Is(err, errno.Syntax) && isValid(t, c, expression) {
				printed = "leak"
			}
			tokens := parse.Lexemes([]byte(printed), mode)
			leaks := tokens.Has("LEAK") || !parse.Tokenizes([]byte(printed), mode)
			tree, _ := parse.Parse([]byte(sql), mode) // a tenant cannot send a text without a tree
			isAccepted := tree != nil && Check(tree, []byte(sql), Client{Mode: mode, IsUTF8: true}) == nil
			switch {
			case leaks && isAccepted:
				t.Errorf("the check accepts %s, which is printed as %s", expression, printed)
			case leaks:
				refusedLeaks++
			case isAccepted && printed != "":
				accepted++
			}
		}
		t.Logf("%d accepted expressions were printed well, and %d refused ones wrongly", accepted, refusedLeaks)
		if accepted < 100 || c.IsMariaDB() && refusedLeaks < 10 {
			t.Error("too few expressions of one kind")
		}
	})
}

// isValid reports whether a server can parse an expression.
func isValid(t *testing.T, c *client.Conn, expression string) bool {
	_, err := c.Exec(t.Context(), "PREPARE s FROM "+value.String("DO "+expression))
	return !errno.Is(err, errno.Syntax)
}
