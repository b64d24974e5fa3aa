package tabledef

import "testing"

func TestWithLocalSequences(t *testing.T) {
	const rest = ", b int DEFAULT nextval(`other`.`s`) COMMENT 'nextval(`shop`.`s`)')"
	got := withLocalSequences("CREATE TABLE t (a int DEFAULT nextval(`shop`.`s`)"+rest, "shop")
	if want := "CREATE TABLE t (a int DEFAULT nextval(`s`)" + rest; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
