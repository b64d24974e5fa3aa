package shadow

import (
	"strings"
	"testing"
)

func TestSameCode(t *testing.T) {
	const genuine = "CREATE DEFINER=`ann`@`%` TRIGGER a AFTER INSERT ON t FOR EACH ROW DO 1"
	triggersOf := func(sql string) NewTriggers { return NewTriggers{Triggers: []trigger{{SQL: []byte(sql)}}} }
	for _, c := range []struct {
		from, to string
		isSame   bool
	}{
		{"TRIGGER a", "trigger `shop`.`a` /* why */", true},
		{"ann", "root", false},
		{"ON t", "ON other.t", false},
		{"DO 1", "DO 1 /*M! , f() */", false},
		{"TRIGGER a", "TRIGGER /*M! b AFTER INSERT ON t FOR EACH ROW DO f() */ # \n a", false},
	} {
		sql := strings.Replace(genuine, c.from, c.to, 1)
		if got := triggersOf(sql).SameCode(triggersOf(genuine), "shop"); got != c.isSame {
			t.Errorf("%s: got %v", sql, got)
		}
	}
}
