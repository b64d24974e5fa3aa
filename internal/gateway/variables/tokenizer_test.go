package variables

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/clientcharset"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// tokenOracle compares the gateway's tokenizer with a server's. It rebuilds a statement from the
// gateway's tokens in a form that has no comments, escapes or unusual names. If the server accepts
// the original, both forms must return the same row. Refusing a statement is always safe.
type tokenOracle struct {
	original, rebuilt *client.Conn
	charsets          []string // all of the server's that the gateway accepts
	setting           string
	mode              parse.Mode
	compared          int
}

var tokenModes = []string{"", "NO_BACKSLASH_ESCAPES", "ANSI_QUOTES", "ANSI_QUOTES,NO_BACKSLASH_ESCAPES"}

func newTokenOracle(t testing.TB, flavor string) *tokenOracle {
	s := servers.Start(t, flavor)
	dial := func(user string) *client.Conn {
		c, err := client.Dial(context.Background(), client.Config{Addr: s.Addr, User: user})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	if _, err := values(dial("root"), "CREATE USER fuzz@'127.0.0.1'"); err != nil {
		t.Fatal(err)
	}
	o := &tokenOracle{original: dial("fuzz"), rebuilt: dial("fuzz")}
	o.mode = parse.Mode{MariaDB: flavor == servers.MariaDB, Version: rewrite.VersionNumber(s.Version)}
	names, err := values(o.original, "SELECT character_set_name FROM information_schema.character_sets ORDER BY 1")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if clientcharset.Check(name) == nil {
			o.charsets = append(o.charsets, name)
		}
	}
	return o
}

func values(c *client.Conn, sql string) (all []string, err error) {
	rows, err := c.Query(context.Background(), sql)
	if err != nil {
		return nil, err
	}
	for rows.Next() {
		for _, v := range rows.Values() {
			all = append(all, string(v))
		}
	}
	return all, errors.Join(rows.Err(), rows.Close())
}

func (o *tokenOracle) use(t testing.TB, charset, sqlMode string) {
	var vars SystemVars
	vars.SetNames("NAMES '" + charset + "'")
	o.setting, o.mode = charset+" "+sqlMode, o.mode.WithSQLMode(sqlMode)
	o.mode.Space = vars.space()
	for c, mode := range map[*client.Conn]string{o.original: sqlMode, o.rebuilt: "NO_BACKSLASH_ESCAPES"} {
		if _, err := values(c, vars.SQL()+", sql_mode = '"+mode+"'"); err != nil {
			t.Fatal(err)
		}
	}
}

// rebuild returns "" for a statement whose result need not be repeatable.
func (o *tokenOracle) rebuild(src []byte) string {
	var out []string
	for _, x := range parse.Lexemes(src, o.mode) {
		text := string(x.Text(src))
		switch c := text[0]; {
		case x.Word == "@@", x.Word == ":=", x.Word == "INTO", x.Word == "(", x.Word == "\\",
			len(x.Word) > 7 && c < 0x80:
			return ""
		case x.Word == "!":
			text = x.Word
		case c == '@':
			text = "@v"
		case c == '`', c == '"' && o.mode.ANSIQuotes,
			strings.ContainsFunc(x.Name, func(r rune) bool { return r > '~' || r == '$' }):
			text = "name"
		case c == '\'', c == '"':
			if n := len(out) - 1; strings.EqualFold(out[n], "N") {
				return "" // N'' is one token for the server, with the same extent
			}
			text = "'" + strings.ReplaceAll(x.Value, "'", "''") + "'"
		}
		out = append(out, text)
	}
	return strings.Join(out, " ")
}

func (o *tokenOracle) check(t testing.TB, items string) {
	src := []byte("SELECT " + items)
	if !parse.Tokenizes(src, o.mode) {
		return
	}
	rebuilt := o.rebuild(src)
	if rebuilt == "" {
		return
	}
	want, err := values(o.original, string(src))
	if err != nil {
		return
	}
	o.compared++
	if got, err := values(o.rebuilt, rebuilt); err != nil || !slices.Equal(got, want) {
		t.Errorf("%s: %+q returns %+q, but the gateway reads %+q, which returns %+q, %v",
			o.setting, src, want, rebuilt, got, err)
	}
}

// byteTemplates put a byte, shown as ~, wherever it could move the end of a token.
var byteTemplates = []string{
	"1 --~ '\n, 2 -- '", "1 --~, 2", "1 AS a~, 2", "1 AND~0", "@a~IS NULL", "1 #~, 2", "1 /*~*/, 2 /**/", "'~', 2 -- '",
	"'~\\', 2 -- '", "'\\~', 2 -- '", "1 `a~`, 2 -- `", "1 `a~a`, 2 -- `", "1 \"a~\", 2 -- \"", "@'~\\', 2 -- '",
	"@\"~\\\", 2 -- \"", "1 + /*!080000~+ */ 1", "1 a~'', 2", "1 $~$, 2 $~$",
}

// nestings combine comments in ways that random choice rarely finds.
var nestings = []string{
	"2 /*! +1 /* a */ */* 3 -- */", "2 /*! +1 /*!99999 a */ */* 3 -- */", "2 /*! +1 /*! +1 */ */* 3 */ 5",
	"2 /*! +1 /*! +1 */ */",
	"2 /*! +1 /*!99999 a */ */* 3 */ 5 -- */", "1 /*!99999 /* /* */ */, 2 -- */", "1 /*! # */\n, 2 */",
	"1 /*!99999 /*/ */, 2 -- */",
	"/*+ QB_NAME(`*/ 1 -- `) */ 2", "/*+ SET_VAR(sql_mode='*/ 1 -- ') */ 2", "/*+ /* */ 1 -- */ 2",
	"1 /*! /* /* */, 2 */ -- */",
	"1 /*!99997 , 2 */", "1 /*M!50700 , 2 */", "1 + /*!1000001 + */ 1", "1 --;", "1;#\x00\n, 2",
	"1 1.e-, 3", "1 .5e, 3", "!!0", "!!!0",
}

var fragments = []string{
	"1", ", 2", ", 3", "+4", " ", " ", "\n", "\r", "\x00", "'", "'", "\"", "`", "\\", "--", "-- ", "#",
	"/*", "*/", "*/",
	"/*!", "/*!50000", "/*!99999", "/*!080000", "/*M!", "/*M!999999", "/*+", "*", "/", "-", "@", "a", "e", ".", "x",
	"0", "$", "$$", ";", "'b'",
}

func TestTokenizerAgreesWithServer(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o, random := newTokenOracle(t, flavor), testenv.Rand(t)
			for _, charset := range o.charsets {
				for i, sqlMode := range tokenModes {
					o.use(t, charset, sqlMode)
					for b := range 256 {
						for _, template := range byteTemplates {
							if i == 0 || b == 'a' {
								o.check(t, strings.ReplaceAll(template, "~", string([]byte{byte(b)})))
							}
						}
					}
					for _, items := range nestings {
						o.check(t, items)
					}
					for range 1500 {
						items := []byte("1 "[:random.IntN(3)])
						for range 1 + random.IntN(8) {
							items = append(items, fragments[random.IntN(len(fragments))]...)
							if random.IntN(10) == 0 {
								items = append(items, byte(0x7f+random.IntN(0x81)))
							}
						}
						o.check(t, string(items))
					}
				}
			}
			t.Logf("compared %d statements in %d character sets", o.compared, len(o.charsets))
			if o.compared < 50_000 {
				t.Error("too few statements were valid")
			}
		})
	}
}

func FuzzTokenizerAgainstServer(f *testing.F) {
	testenv.Require(f, testenv.Full)
	var oracles []*tokenOracle
	for _, flavor := range servers.Flavors() {
		oracles = append(oracles, newTokenOracle(f, flavor))
	}
	for i, template := range byteTemplates {
		f.Add(strings.ReplaceAll(template, "~", "\xa0"), uint8(2*i), uint8(i))
	}
	f.Fuzz(func(t *testing.T, items string, charset, sqlMode uint8) {
		for _, o := range oracles {
			o.use(t, o.charsets[int(charset)%len(o.charsets)], tokenModes[int(sqlMode)%len(tokenModes)])
			o.check(t, items)
		}
	})
}
