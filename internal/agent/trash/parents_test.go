package trash

import "testing"

func TestFindUnstopped(t *testing.T) {
	own := func(name, body string) storedCode { return storedCode{table: table{"shop", name}, body: body} }
	foreign := func(body string) storedCode { return storedCode{table: table{"crm", "code"}, body: body} }
	event := func(body string) storedCode { return storedCode{table{"shop", "nightly"}, true, body} }
	purge := own("purge", "DELETE FROM `Customer`")
	for name, c := range map[string]struct {
		code []storedCode
		want bool
	}{
		"a client's procedure":          {[]storedCode{purge}, false},
		"an event on another table":     {[]storedCode{purge, event("DELETE FROM customer_log")}, false},
		"another database's own table":  {[]storedCode{foreign("DELETE FROM customer")}, false},
		"an event":                      {[]storedCode{event("DELETE FROM customer")}, true},
		"an event with dynamic SQL":     {[]storedCode{event("EXECUTE s")}, true},
		"an event whose body is hidden": {[]storedCode{event("")}, true},
		"an event through a trigger":    {[]storedCode{event("DELETE FROM t"), own("t", "CALL purge()"), purge}, true},
		"a call from another database":  {[]storedCode{foreign("CALL shop.purge()"), purge}, true},
	} {
		if got := findUnstopped(c.code, []table{{"shop", "customer"}}); (got != nil) != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
