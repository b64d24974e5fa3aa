package parse

import (
	"bytes"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// checkRebuiltTexts checks that removing comments from sql keeps its tokens. Other tokens would be
// another statement than the one that the gateway has checked.
func checkRebuiltTexts(t *testing.T, sql []byte, mode Mode) {
	tokens := Lexemes(sql, mode)
	hasSameTokens := func(text []byte) bool {
		return slices.EqualFunc(tokens, Lexemes(text, mode), func(a, b Lexeme) bool {
			return bytes.Equal(a.Text(sql), b.Text(text))
		})
	}
	for i, x := range tokens {
		if x.Kind == LexString && tokens.At(i+1).Kind == LexString {
			return // they become one token with the same meaning
		}
	}
	if !Tokenizes(sql, mode) {
		return
	}
	if text := tokens.Text(sql); !hasSameTokens([]byte(text)) {
		t.Fatalf("the text of %q is %q", sql, text)
	}
	resolved, ok := ResolveVersions(sql, mode, nil)
	if resolved == nil && ok {
		resolved = sql
	}
	isExecutable := func(c Comment) bool { return c.IsExecutable }
	isResolved := hasSameTokens(resolved) && !slices.ContainsFunc(Comments(resolved, mode), isExecutable)
	if ok && !isResolved {
		t.Fatalf("%q is resolved to %q", sql, resolved)
	}
}

func TestRebuiltTextsKeepTokens(t *testing.T) {
	pieces := []string{
		"-", "-", "*", "/", "<", ">", "=", "1", "e", ".", "@", "x", "'a'", "`b`", " ", "\n", "/**/", "#\n", "-- \n",
		"/*!", "/*!50000", "/*!99999", "/*M!", "*/", "*/",
	}
	random := testenv.Rand(t)
	for range 200_000 {
		var sql []byte
		for range 1 + random.IntN(8) {
			sql = append(sql, pieces[random.IntN(len(pieces))]...)
		}
		checkRebuiltTexts(t, append(sql, " 1"...), Mode{MariaDB: random.IntN(2) == 0})
	}
}

func FuzzResolveVersions(f *testing.F) {
	f.Add("DO 1--/**/1 /*!99999 a /* b */ c */ /*!50100 +1 */", true)
	f.Fuzz(func(t *testing.T, sql string, mariaDB bool) {
		checkRebuiltTexts(t, []byte(sql+" 1"), Mode{MariaDB: mariaDB})
	})
}
