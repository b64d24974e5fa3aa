package privilege

import "testing"

func TestDefinitionHasDynamicSQL(t *testing.T) {
	for body, want := range map[string]bool{
		"BEGIN PREPARE s FROM @q; EXECUTE s; END":                       true,
		"alter /* the */ event e enable":                                true,
		"ALTER DEFINER = CURRENT_USER() EVENT e ENABLE":                 true,
		"ALTER DEFINER = 'a'@'%' EVENT e ENABLE":                        true,
		"DO 'unterminated":                                              true,
		"DO 'EXECUTE', 'ALTER EVENT'":                                   false,
		"ALTER TABLE event ADD executed INT":                            false,
		"BEGIN ALTER DEFINER = a VIEW v AS SELECT 1; DROP EVENT e; END": false,
	} {
		if got := DefinitionHasDynamicSQL("CREATE PROCEDURE p() "+body, "", "8.4.0"); got != want {
			t.Errorf("%s: got %t, want %t", body, got, want)
		}
	}
}
