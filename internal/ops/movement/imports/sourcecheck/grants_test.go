package sourcecheck

import "testing"

func TestGrants(t *testing.T) {
	for _, c := range []struct {
		name        string
		rows        []string
		hasPatterns bool
		want        bool
	}{
		{"global", []string{"GRANT SELECT, LOCK TABLES ON *.* TO `u`@`%` WITH GRANT OPTION"}, true, true},
		{"all", []string{"GRANT ALL PRIVILEGES ON `my_shop`.* TO 'u'@'%'"}, true, true},
		{"other privilege", []string{"GRANT SELECT ON *.* TO `u`@`%`"}, true, false},
		{"table", []string{"GRANT LOCK TABLES ON `my_shop`.`t` TO `u`@`%`"}, true, false},
		{"role", []string{"GRANT `LOCK TABLES`@`%` TO `u`@`%`"}, true, false},
		{"pattern", []string{"GRANT LOCK TABLES ON `my\\_%`.* TO `u`@`%`"}, true, true},
		{"other case", []string{"GRANT LOCK TABLES ON `My\\_%`.* TO `u`@`%`"}, true, false},
		{"longer pattern", []string{"GRANT LOCK TABLES ON `my%p_`.* TO `u`@`%`"}, true, false},
		{"no patterns", []string{"GRANT LOCK TABLES ON `my%`.* TO `u`@`%`"}, false, false},
		{"hidden pattern", []string{
			"GRANT LOCK TABLES ON `my%`.* TO `u`@`%`", "GRANT SELECT ON `my\\_shop`.* TO `u`@`%`",
		}, true, false},
		{"pattern of a role", []string{
			"GRANT LOCK TABLES ON `my%`.* TO `r`", "GRANT SELECT ON `my\\_shop`.* TO `u`@`%`",
		}, true, true},
		{"partial revoke", []string{
			"GRANT LOCK TABLES ON *.* TO `u`@`%`", "REVOKE LOCK TABLES ON `my_shop`.* FROM `u`@`%`",
		}, false, false},
	} {
		g := newGrants(c.hasPatterns)
		for _, row := range c.rows {
			g.add(row)
		}
		if got := g.allows("my_shop", "LOCK TABLES"); got != c.want {
			t.Errorf("%s: got %v", c.name, got)
		}
	}
}

func FuzzGrants(f *testing.F) {
	f.Add("GRANT SELECT (`a`), INSERT ON `a\\_%`.* TO `u`@`%` WITH GRANT OPTION", `a_%\b`)
	f.Fuzz(func(t *testing.T, row, database string) {
		g := newGrants(true)
		g.add(row)
		g.allows(database, "SELECT")
		if _, matches := g.match(g.patternOf(database), database); !matches {
			t.Errorf("%q does not match its own pattern", database)
		}
	})
}
