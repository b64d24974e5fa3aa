package shardkey

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"unicode"

	"golang.org/x/text/unicode/norm"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestAgreementWithServers checks every collation of a server for which Fitting names a vindex:
// strings with equal weights must have one keyspace ID.
func TestAgreementWithServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		conn, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		column := map[string]string{servers.MySQL: "COLLATION_NAME", servers.MariaDB: "FULL_COLLATION_NAME"}[s.Flavor]
		_, names, err := conn.QueryAll(t.Context(),
			"SELECT "+column+" FROM information_schema.COLLATION_CHARACTER_SET_APPLICABILITY")
		if err != nil {
			t.Fatal(err)
		}
		for _, row := range names {
			collation := row[0].String()
			if typ, _ := Fitting(collation); typ != "" {
				t.Run(collation, func(t *testing.T) { checkCollation(t, conn, collation, typ) })
			}
		}
	})
}

func checkCollation(t *testing.T, conn *client.Conn, collation, typ string) {
	w := &weigher{t: t, conn: conn, collation: collation, spellings: map[string][]string{}}
	w.charset, _, _ = strings.Cut(collation, "_")
	// The others have the tables of these, with fewer characters or at a higher strength.
	isCoarsest := slices.Contains([]string{
		"utf8mb4_general_ci", "utf8mb4_unicode_ci", "utf8mb4_unicode_520_ci", "utf8mb4_0900_ai_ci",
		"utf8mb4_uca1400_ai_ci",
	}, collation)
	last, count := rune(0x21ff), 1000
	if isCoarsest || testenv.AtLeast(testenv.Long) {
		last, count = unicode.MaxRune, 15_000
	}
	w.weighCharacters(last)
	w.weighStrings(testenv.Rand(t), count)

	if !newKey(t, typ, "varchar(200) collate "+collation).Exact() {
		t.Errorf("%s does not count as agreeing", typ)
	}
	if missed := w.findMiss(typ); missed != "" {
		t.Errorf("%s: %s", typ, missed)
	}
	// With the vindex of Vitess, a read may go to one shard only if all equal strings are there.
	if missed := w.findMiss("unicode_loose_xxhash"); missed != "" {
		t.Errorf("unicode_loose_xxhash: %s", missed)
	}
	// This shows that the strings can reveal a disagreement.
	trusting := newKey(t, "unicode_loose_xxhash", "varchar(200) collate "+collation).Writer()
	if isCoarsest && w.findSeparated(trusting, trusting) == "" {
		t.Error("no strings show that unicode_loose_xxhash disagrees")
	}
}

// weigher groups strings by the weights that a server gives them.
type weigher struct {
	t                  *testing.T
	conn               *client.Conn
	charset, collation string
	// spellings has the strings by their weights, without those of trailing spaces.
	spellings map[string][]string
	// characters has the characters by their whole weights, and space is that of a space.
	characters map[string][]string
	space      string
}

func (w *weigher) weightOf(text string) string {
	return "WEIGHT_STRING(CONVERT(" + text + " USING " + w.charset + ") COLLATE " + w.collation + ")"
}

func (w *weigher) add(text, weights string) {
	for w.space != "" && strings.HasSuffix(weights, w.space) {
		weights = strings.TrimSuffix(weights, w.space)
	}
	w.spellings[weights] = append(w.spellings[weights], text)
}

func (w *weigher) weighCharacters(last rune) {
	w.space = w.weigh([]string{" "})[0]
	w.characters = map[string][]string{}
	for first := rune(0); first <= last; first += 0x10000 {
		_, rows, err := w.conn.QueryAll(w.t.Context(), fmt.Sprintf(`
			WITH RECURSIVE b (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM b WHERE n < 255)
			SELECT CONVERT(c USING utf8mb4), %s FROM (
				SELECT CHAR(n USING utf32) AS c FROM (SELECT %d + x.n * 256 + y.n AS n FROM b x, b y) numbers
				WHERE n <= %d AND n NOT BETWEEN 55296 AND 57343
			) characters`, w.weightOf("c"), first, last))
		if err != nil {
			w.t.Fatal(err)
		}
		for _, row := range rows {
			text, weights := row[0].String(), row[1].String()
			w.characters[weights] = append(w.characters[weights], text)
			w.add(text, weights)
		}
	}
}

// weigh returns the weights of strings, and records them.
func (w *weigher) weigh(texts []string) (weights []string) {
	for batch := range slices.Chunk(texts, 500) {
		var items []string
		for _, text := range batch {
			items = append(items, w.weightOf(fmt.Sprintf("_utf8mb4 x'%x'", text))+" AS w")
		}
		_, rows, err := w.conn.QueryAll(w.t.Context(), "SELECT "+strings.Join(items, ", "))
		if err != nil {
			w.t.Fatal(err)
		}
		for i, text := range batch {
			weights = append(weights, rows[0][i].String())
			w.add(text, rows[0][i].String())
		}
	}
	return weights
}

// weighStrings adds expansions, contractions and random strings, each with another spelling.
func (w *weigher) weighStrings(rng *rand.Rand, count int) {
	var texts, common []string
	for _, weights := range slices.Sorted(maps.Keys(w.characters)) {
		group := w.characters[weights]
		isImplicit := len(weights) == 4 && weights[0] == 0xfb
		if len(group) > 1 || !isImplicit && len(w.characters) < 1<<16 {
			common = append(common, group[rng.IntN(len(group))])
		}
		for _, c := range group[:min(len(group), 100)] {
			if len(weights) > 2 && !isImplicit && count > 1000 {
				texts = append(texts, c)
			}
			if decomposed := norm.NFD.String(c); decomposed != c && count > 1000 {
				texts = append(texts, decomposed)
			}
		}
	}
	// Thai, Lao and related scripts write some vowels before the consonant, and sort them after it.
	for _, vowel := range "\u0e40\u0e44\u0ec0\u0ec4\u19b5\u19ba\uaab5\uaabc" {
		for other := vowel &^ 0x7f; other <= vowel|0x7f; other++ {
			texts = append(texts, string([]rune{vowel, other}))
		}
	}
	special := []string{" ", "\u00a0", "\u2066", "\u0306", "\u00b7", "\x00", "\t", "l", "и", "a"}
	for range count {
		var text []rune
		for range 1 + rng.IntN(4) {
			switch choice := rng.IntN(3); {
			case choice == 0:
				text = append(text, []rune(special[rng.IntN(len(special))])...)
			case choice == 1 && len(text) > 0: // most contractions are within one script
				text = append(text, text[len(text)-1]^rng.Int32N(0x80))
			default:
				text = append(text, []rune(common[rng.IntN(len(common))])...)
			}
		}
		texts = append(texts, string(text))
	}
	var others []string
	for i, weights := range w.weigh(texts) {
		others = append(others, w.respell(rng, weights), strings.ToUpper(texts[i])+" ")
	}
	w.weigh(others)
}

// respell returns a random string whose characters each have one of the weights, as far as there
// are such characters. It puts ignorable ones between some of them.
func (w *weigher) respell(rng *rand.Rand, weights string) (text string) {
	pick := func(group []string) string {
		if len(group) == 0 {
			return ""
		}
		return group[rng.IntN(len(group))]
	}
	for weights != "" {
		size := min(len(weights), len(w.space))
		if size == 2 && weights[0] == 0xfb && len(weights) >= 4 { // an implicit weight has two parts
			size = 4
		}
		text += pick(w.characters[weights[:size]])
		if rng.IntN(4) == 0 {
			text += pick(w.characters[""])
		}
		weights = weights[size:]
	}
	return text
}

// findMiss describes a read that goes to one shard and misses an equal string, or returns "".
func (w *weigher) findMiss(typ string) string {
	k := newKey(w.t, typ, "varchar(200) collate "+w.collation)
	return w.findSeparated(k.Reader(), k.Writer())
}

func (w *weigher) findSeparated(reader, writer vindex.Vindex) string {
	dest := func(v vindex.Vindex, text string) vindex.Dest {
		d, _ := v.(vindex.Functional).Map(vindex.Value{Kind: vindex.Text, Raw: []byte(text)}, nil)
		return d
	}
	for _, group := range w.spellings {
		if len(group) == 1 {
			continue
		}
		at := slices.IndexFunc(group, func(text string) bool { return dest(reader, text).Kind == vindex.DestID })
		if at < 0 {
			continue
		}
		read := dest(reader, group[at])
		for _, stored := range group {
			if !bytes.Equal(read.ID, dest(writer, stored).ID) {
				return fmt.Sprintf("a read of %+q misses %+q", group[at], stored)
			}
		}
	}
	return ""
}
