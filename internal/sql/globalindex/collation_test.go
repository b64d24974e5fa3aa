package globalindex

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// adversarial has strings that some collation equates: by case, accents, expansions, ignorable
// characters, kinds of spaces, contractions, normal forms and scripts.
var adversarial = strings.Split("| |  |a|A|a |a  | a|á|Á|a\u0301|à|ä|ae|AE|æ|Æ|a\u0308|å|aa|Aa|AA|aA|ab|a b|a-b|a_b|"+
	"a\u00a0|a\u00a0 |a \u00a0|a\u3000|a\u2003|\u00a0|a\t|a\n|a\x00|a\x01|\x00|\x00a|a \x01|a\x7f|a\u00adb|a\u200b|"+
	"a \u200b|a\u200bb|a\ufeff|a \u0301|s|ss|SS|ß|ẞ|sz|ßa|ssa|ſ|ch|Ch|CH|cH|c|h|c\u200bh|ach|cs|ccs|cscs|dz|DZ|ǳ|dzs|dž|ǆ|"+
	"ll|l·|ŀ|lj|ǉ|ny|ñ|n|ij|ĳ|i|I|ı|İ|j|u|v|w|ü|ue|y|ö|oe|œ|ø|o|þ|th|ð|d|ﬁ|fi|[|\\|]|{|~|@|`|1|01|¹|１|½|1⁄2|?|"+
	"е|ё|Е|и|й|і|ї|σ|ς|Σ|ά|α|א|אָ|ا|أ|ﷺ|เก|กเ|ก|ก่|ก่ |あ|ア|ｱ|ぁ|あー|ああ|が|か\u3099|가|\u1100\u1161|中|丽|\U0002f800|"+
	"😀|😁|\ufffd|𐐀|𐐨|𝐚|user@example.com|USER@Example.COM |The quick brown fox; 0123456789", "|")

// pinned has digests of the hashes of adversarial in common collations. Index tables store the
// hashes, so all versions of a server must return the same weights.
var pinned = map[string]string{
	"ascii_general_ci":       "053bd5cbb972",
	"latin1_bin":             "10b56e6c776b",
	"latin1_swedish_ci":      "e9e1e0901130",
	"utf8mb3_general_ci":     "2f6f6bc89f8a",
	"utf8mb4_0900_ai_ci":     "01fedac1f5ff",
	"utf8mb4_0900_as_cs":     "01fedac1f5ff",
	"utf8mb4_general_ci":     "489cdffb16ae",
	"utf8mb4_uca1400_ai_ci":  "4eec126479a8",
	"utf8mb4_unicode_520_ci": "eccc148b9c31",
	"utf8mb4_unicode_ci":     "9075a8f2cc26",
}

// corpus returns adversarial, and after it single characters, also at the end of a string.
func corpus() []string {
	out := slices.Clone(adversarial)
	for _, block := range [][2]rune{{0, 0x17f}, {0x384, 0x3ce}, {0x400, 0x45f}, {0xe01, 0xe5b}, {0x2010, 0x2022}} {
		for r := block[0]; r <= block[1]; r++ {
			out = append(out, string(r))
			if r < 0xc0 || r >= 0xe00 {
				out = append(out, "a"+string(r))
			}
		}
	}
	return out
}

// checkCollations requires of every hashable collation of a server that strings which InnoDB
// treats as duplicates have one hash, wherever their weights come from.
func checkCollations(t *testing.T, o *oracle) {
	texts := corpus()
	var rows []string
	for n, text := range texts {
		rows = append(rows, fmt.Sprintf("(%d, x'%x')", n, text))
	}
	o.run("CREATE TABLE corpus (n INT PRIMARY KEY, k VARCHAR(50) COLLATE utf8mb4_bin)")
	o.run("INSERT INTO corpus VALUES " + strings.Join(rows, ", "))
	list := "SELECT COLLATION_NAME FROM information_schema.COLLATIONS"
	if o.conn.IsMariaDB() { // there, that table has names such as uca1400_ai_ci only once
		list = "SELECT FULL_COLLATION_NAME FROM information_schema.COLLATION_CHARACTER_SET_APPLICABILITY"
	}
	db := o.shard().Properties
	names := o.run(list + " ORDER BY 1")
	if len(names) < 250 {
		t.Fatalf("the server lists %d collations", len(names))
	}
	for _, row := range names {
		name := string(row[0])
		if name == "binary" || !hashable(name) {
			continue
		}
		// A thousand collations repeat the rules of others for another encoding or language.
		charset, rules, _ := strings.Cut(name, "_")
		isRepeated := charset == "utf8mb3" || len(encodedSpace(charset)) > 1 ||
			strings.HasPrefix(rules, "uca1400_") && strings.Count(rules, "_") > 2
		n := len(texts)
		if isRepeated {
			n = len(adversarial)
		}
		checkCollation(o, db, name, texts[:n])
	}

	h := o.hasher()
	x := textIndex(db, "utf8mb4_unicode_ci", 0)
	o.queries = 0
	for _, text := range []string{"first@example.com", "Second@example.com"} {
		if _, err := h.Rows(t.Context(), x, [][][]byte{{[]byte(text)}}); err != nil || o.queries != 1 {
			t.Errorf("%s: %d queries, %v", text, o.queries, err)
		}
	}
}

func textIndex(db catalog.Properties, collation string, prefix int) *Index {
	column := catalog.Column{Name: "k", Type: catalog.ParseType("varchar(50)", collation)}
	return &Index{
		Def: &catalog.Table{Columns: []catalog.Column{column}}, Columns: []int{0}, db: &db, searchable: true,
		Parts: []Part{{Type: column.Type, Prefix: prefix, class: classText}},
	}
}

func checkCollation(o *oracle, db catalog.Properties, name string, texts []string) {
	t := o.t
	h := o.hasher()
	typ := catalog.ParseType("varchar(50)", name)
	stored := fmt.Sprintf("(SELECT n, CONVERT(k USING %s) COLLATE %s AS k FROM corpus WHERE n < %%d) AS c",
		typ.Charset, name)
	// The gateway and the server must cut long weights at the same place.
	o.scan(h, textIndex(db, name, 0), fmt.Sprintf("(SELECT n, CONVERT(REPEAT('Ab ', 170 * n) USING %s) COLLATE %s "+
		"AS k FROM corpus WHERE n < 5) AS c", typ.Charset, name))
	for _, prefix := range []int{0, 2} {
		x := textIndex(db, name, prefix)
		key := "k"
		if prefix > 0 {
			key = "k(2)"
			texts = adversarial
		}
		source := fmt.Sprintf(stored, len(texts))
		values := o.scan(h, x, source)
		o.run("CREATE TEMPORARY TABLE g (id INT PRIMARY KEY, k " + typ.Definition() + ", members VARBINARY(5000), " +
			"UNIQUE (" + key + ")) ENGINE = InnoDB")
		o.run("INSERT INTO g SELECT n, k, n FROM " + source +
			" ON DUPLICATE KEY UPDATE members = CONCAT(members, ' ', n)")
		groups := o.run("SELECT members FROM g WHERE members LIKE '% %'")
		o.run("DROP TEMPORARY TABLE g")
		for _, group := range groups {
			members := bytes.Fields(group[0])
			first := number(members[0])
			other := slices.IndexFunc(members, func(n []byte) bool {
				return !bytes.Equal(values[number(n)].Hash, values[first].Hash)
			})
			if other >= 0 {
				t.Errorf("%s: %s: %+q equals %+q, but has another hash",
					name, key, texts[first], texts[number(members[other])])
				return
			}
		}
		if prefix == 0 {
			checkSearch(t, h, x, values[:len(adversarial)])
		}
	}
}

// checkSearch checks that each of adversarial finds its own stored value, and the pinned hashes.
func checkSearch(t *testing.T, h Hasher, x *Index, stored []Value) {
	name := x.Parts[0].Type.Collation
	var tuples [][]vindex.Value
	for _, text := range adversarial {
		tuples = append(tuples, []vindex.Value{{Kind: vindex.Text, Raw: []byte(text)}})
	}
	hashes, ok, err := h.Search(t.Context(), x, shardkey.Session{}, tuples)
	if !ok || err != nil {
		t.Fatalf("%s: got %t, %v", name, ok, err)
	}
	for n, hash := range hashes {
		if !bytes.Equal(hash, stored[n].Hash) {
			t.Errorf("%s: a search for %+q has another hash than its row", name, adversarial[n])
			return
		}
	}
	// MariaDB's collations with these names are aliases of its own.
	isAlias := x.db.Flavor.IsMariaDB() && strings.Contains(name, "_0900_")
	got := fmt.Sprintf("%.6x", sha256.Sum256(bytes.Join(hashes, nil)))
	if want := pinned[name]; want != "" && !isAlias && got != want {
		t.Errorf("%s: the hashes have the digest %s, want %s", name, got, want)
	}
}
