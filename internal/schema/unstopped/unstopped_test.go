package unstopped

import "testing"

func TestFind(t *testing.T) {
	in := func(database, name, body string) Code {
		return Code{
			QualifiedName: QualifiedName{database, name}, words: wordsOf(body),
			IsEvent: name == "nightly", needsCaller: name == "invoked",
		}
	}
	own := func(name, body string) Code { return in("shop", name, body) }
	foreign := func(body string) Code { return in("crm", "code", body) }
	event := func(body string) Code { return in("shop", "nightly", body) }
	foreignEvent := func(body string) Code { return in("crm", "nightly", body) }
	invoked := in("crm", "invoked", "DELETE FROM shop.customer")
	purge := own("purge", "DELETE FROM `Customer`")
	for name, c := range map[string]struct {
		code []Code
		want bool
	}{
		"a client's procedure":          {[]Code{purge}, false},
		"an event on another table":     {[]Code{purge, event("DELETE FROM customer_log")}, false},
		"another database's own table":  {[]Code{foreign("DELETE FROM customer")}, false},
		"an event":                      {[]Code{event("DELETE FROM customer")}, true},
		"an event with dynamic SQL":     {[]Code{event("EXECUTE s")}, true},
		"an event whose body is hidden": {[]Code{event("")}, true},
		"an event through a trigger":    {[]Code{event("DELETE FROM t"), own("t", "CALL purge()"), purge}, true},
		"a foreign event":               {[]Code{foreignEvent("DELETE FROM shop.customer")}, true},
		"an unrelated foreign event":    {[]Code{foreignEvent("DELETE FROM customer"), foreign("EXECUTE s")}, false},
		"an event that enables another": {[]Code{foreignEvent("ALTER EVENT e ENABLE")}, true},
		"a computed database":           {[]Code{foreignEvent("EXECUTE s")}, true},
		"a call that computes it":       {[]Code{foreignEvent("CALL code"), foreign("EXECUTE s")}, true},
		"code without privileges":       {[]Code{invoked}, false},
		"a caller with privileges":      {[]Code{invoked, foreign("CALL invoked")}, true},
		"a call from another database":  {[]Code{foreign("CALL shop.purge()"), purge}, true},
	} {
		if got := Find(c.code, []QualifiedName{{"shop", "customer"}}); (got != nil) != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
