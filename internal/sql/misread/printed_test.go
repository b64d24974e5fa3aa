package misread

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// hostileVariants returns sql with each of its names, strings and numbers replaced in turn,
// wherever that occurs. The replacements have the original, and then the word leak.
func hostileVariants(sql string, mode parse.Mode) (variants []string) {
	tokens := parse.Lexemes([]byte(sql), mode)
	textOf := func(x parse.Lexeme) string { return sql[x.Start:x.End] }
	for i, x := range tokens {
		isSame := func(other parse.Lexeme) bool { return textOf(other) == textOf(x) }
		isKeyword := x.Word != "" && textOf(x) == x.Word
		if x.Kind == 0 || isKeyword || slices.ContainsFunc(tokens[:i], isSame) {
			continue
		}
		original := strings.Trim(textOf(x), "'")
		for _, form := range []string{
			"? leak", "?' leak '", "?` leak `", `?" leak "`, `?\' leak '`, "?*/ leak /*",
			// In the names of files, these escapes stand for the same characters.
			"?@0060leak@0060", "#mysql50#?@0060leak@0060", "#mysql50#?#P#@002a@002fleak@002f@002a",
		} {
			text := strings.Replace(form, "?", original, 1)
			for _, replacement := range []string{value.Ident(text), value.String(text)} {
				var edits parse.Edits
				for _, other := range tokens {
					if isSame(other) {
						edits.Replace(other.Span, replacement)
					}
				}
				variants = append(variants, string(edits.Apply(nil, []byte(sql))))
			}
		}
	}
	return variants
}

// printedDefinition returns what SHOW CREATE has for the object that x has created.
func printedDefinition(t *testing.T, c *client.Conn, x *parse.DDLStmt) []byte {
	name := x.Name
	if name.Name.Name == "" {
		name = x.Tables[0]
	}
	_, rows, err := c.QueryAll(t.Context(), "SHOW CREATE "+x.Object+" "+value.Ident(name.Name.Name))
	if err != nil { // the server cannot read what it has stored
		return []byte("leak")
	}
	at := 1
	if x.Stored != nil && x.Object != "VIEW" {
		at = 2
	}
	if x.Object == "EVENT" {
		at = 3
	}
	return []byte(rows[0][at].String())
}

// TestAcceptedDefinitionsOnServers puts hostile text into every position of definitions that use
// most of the grammar. None that a tenant may send may come back from the server as code.
func TestAcceptedDefinitionsOnServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	script, err := os.ReadFile("testdata/definitions.sql")
	if err != nil {
		t.Fatal(err)
	}
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: server.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		exec := func(statements ...string) {
			for _, sql := range statements {
				if _, err := c.Exec(t.Context(), sql); err != nil {
					t.Fatalf("%s: %v", sql, err)
				}
			}
		}
		var databases int
		reset := func(isHarmless bool) {
			if isHarmless { // MariaDB cannot drop some of the other tables
				exec(fmt.Sprint("DROP DATABASE IF EXISTS shop", databases))
			}
			databases++
			name := fmt.Sprint("shop", databases)
			exec("CREATE DATABASE "+name, "USE "+name, "CREATE TABLE base (a INT)")
		}
		exec("SET GLOBAL read_only = 0", "SET sql_log_bin = 0, foreign_key_checks = 0")
		reset(true)
		sender := Client{Mode: parse.Mode{MariaDB: c.IsMariaDB(), Version: parse.AnyVersion}, IsUTF8: true}
		var accepted, refusedLeaks int
		for line := range strings.Lines(string(script)) {
			flavor, definition, _ := strings.Cut(strings.TrimSpace(line), " ")
			if flavor != "@both" && flavor != "@"+server.Flavor {
				continue
			}
			exec(definition)
			reset(true)
			for _, sql := range hostileVariants(definition, sender.Mode) {
				tree, _ := parse.Parse([]byte(sql), sender.Mode) // a tenant cannot send a text without a tree
				x, isDDL := tree.(*parse.DDLStmt)
				if !isDDL {
					continue
				}
				if _, err := c.Exec(t.Context(), sql); err != nil {
					continue
				}
				printed := printedDefinition(t, c, x)
				leaks := parse.Lexemes(printed, sender.Mode).Has("LEAK") || !parse.Tokenizes(printed, sender.Mode)
				isAccepted := Check(x, []byte(sql), sender) == nil && CheckUntrusted(x, []byte(sql), sender) == nil
				reset(isAccepted)
				switch {
				case leaks && isAccepted:
					t.Errorf("the checks accept %s, which is printed as %s", sql, printed)
				case leaks:
					refusedLeaks++
				case isAccepted:
					accepted++
				}
			}
		}
		t.Logf("%d accepted definitions were printed well, and %d refused ones wrongly", accepted, refusedLeaks)
		if accepted < 100 || c.IsMariaDB() && refusedLeaks < 10 {
			t.Error("too few definitions of one kind")
		}
	})
}
