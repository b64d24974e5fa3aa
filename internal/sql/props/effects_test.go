package props

import (
	"reflect"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

func effectsOfBody(body string) *Effects {
	var f finder
	f.addRoutine(nil, &catalog.Routine{Body: body, Params: []catalog.Param{{Name: "p"}}})
	return f.result()
}

func TestRoutine(t *testing.T) {
	a := []string{"a"}
	for body, want := range map[string]*Effects{
		"SET NEW.x = '@a', p = 1": nil,
		"BEGIN DECLARE x, y INT; SET y = 1; UPDATE t SET c = 1, d = 2; END": nil,
		"SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'x'":                    nil,
		"IF @A = 1 THEN SET p = 1; END IF":                                  {Variables: a},
		"SELECT 1, 2 INTO p, @a":                                            {Variables: a, Assigned: a},
		"SET p = IF(1, x = 2, 3), @@session.a = 1":                          {Settings: a},
		"RETURN @@identity":                                                 {InsertID: true},
		"BEGIN SELECT 1; SELECT FOUND_ROWS(), CONNECTION_ID(); END":         nil,
		"DEALLOCATE PREPARE A":                                              {Prepared: a},
		"DO GET_LOCK('l', 0), GET_LOCK(p, 0)": {
			Locks: true, LockNames: []string{"", "'l'"}, LockDatabases: []string{""},
		},
		"EXECUTE IMMEDIATE 'SET a = 1'": {
			Dynamic: true, ReachesHidden: true, InsertID: true, Settings: a,
		},
	} {
		if got := effectsOfBody(body); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", body, got, want)
		}
	}
}

func FuzzRoutine(f *testing.F) {
	f.Add("BEGIN DECLARE a, b INT; SET @`x` = 1; EXECUTE IMMEDIATE 'CALL d.p(@y)'; END")
	f.Fuzz(func(_ *testing.T, body string) { effectsOfBody(body) })
}
