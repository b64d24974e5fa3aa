package packed

import "testing"

func TestIsLiteral(t *testing.T) {
	inJSON := func(member string) string {
		return "/*!50700 JSON_EXTRACT(JSON_ARRAY(" + member + "),'$[0]')*//*M! '1'*/"
	}
	blob := string((&opaque{codeBlob, []byte{1}}).appendSQL(nil))
	bit := string((&opaque{codeBit, []byte{1}}).appendSQL(nil))
	for sql, want := range map[string]bool{
		"NULL": true, "-1.5e-07": true, "x'00ff'": true, "_ucs2 x'00ff'": true, `'it''s\\'`: true, "''": true,
		"_binary'\xff\\0'": true, inJSON("JSON_OBJECT('a', " + blob + ", _utf8mb4 x'2a', " + bit + ")"): true,
		inJSON("JSON_ARRAY(JSON_ARRAY(), 5., CAST('2020-01-01' AS DATE), null)"): true,

		"": false, "(SELECT 1)": false, "f()": false, "1 OR 1": false, "'": false, `'\'`: false,
		"'' OR f() OR ''": false, "_a OR f()''": false, "1\n": false,
		inJSON("(SELECT c FROM t)"): false, inJSON("f()"): false, inJSON("'*/ f() /*'"): false,
		inJSON("nullCAST(1)"): false, inJSON("1") + ", f()": false,
	} {
		if got := IsLiteral([]byte(sql)); got != want {
			t.Errorf("%s: got %t", sql, got)
		}
	}
}

// FuzzIsLiteral checks that the literal of any string passes, and that text after it does not.
func FuzzIsLiteral(f *testing.F) {
	f.Add([]byte("it's \\"), "latin1")
	f.Add([]byte("\xff"), "utf8mb4")
	f.Add([]byte("a"), "a'")
	f.Fuzz(func(t *testing.T, text []byte, charset string) {
		sql := AppendQuoted(nil, text, charset)
		if charset != "" && !IsLiteral(sql) || IsLiteral(append(sql, ", ''"...)) {
			t.Errorf("%q", sql)
		}
	})
}
