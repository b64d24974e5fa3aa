package gateway

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// inertTriggers checks which triggers the servers get in their inert form, and what clients see.
func (b *fixture) inertTriggers(t *testing.T) {
	const (
		on     = " ON noted FOR EACH ROW "
		insert = "INSERT INTO trail (owner) VALUES (NEW.id + LENGTH('a''b'))"
	)
	c := b.dial(t, "shop")
	runOrRefuse(t, c, `CREATE TABLE noted (id BIGINT PRIMARY KEY, n INT)
		CREATE TRIGGER n0 AFTER INSERT`+on+catalog.InertPrefix+insert+catalog.InertSuffix+` => is reserved
		/*!50003 CREATE*/ /*!50017 DEFINER=CURRENT_USER*/ /*!50003 TRIGGER n1 AFTER INSERT`+on+insert+` */
		CREATE TRIGGER n2 AFTER INSERT`+on+`PRECEDES n1 /* before */ SET @n = 1 /* ; END WHILE */
		CREATE TRIGGER n3 BEFORE UPDATE`+on+`l: BEGIN SET NEW.n = 1; END l; -- after
		CREATE TRIGGER IF NOT EXISTS n3 BEFORE UPDATE`+on+`SET NEW.n = 2
		CREATE TABLE plain (id BIGINT PRIMARY KEY, n INT)
		CREATE TRIGGER p1 BEFORE INSERT ON plain FOR EACH ROW SET NEW.n = 1
		CREATE TRIGGER p2 AFTER INSERT ON plain FOR EACH ROW INSERT INTO noted VALUES (NEW.id, 0) => PLR1660`)

	def := b.schemaOf("shop").Table("noted")
	var names []string
	for _, trigger := range def.GatewayTriggers {
		names = append(names, trigger.Name)
		if strings.Contains(trigger.Body, catalog.InertPrefix) {
			t.Errorf("the catalog has the body %s", trigger.Body)
		}
	}
	if got := strings.Join(names, " "); got != "n3 n2 n1" || len(def.Triggers) > 0 || def.Drift != nil {
		t.Fatalf("gateways fire %q, servers fire %v, and the drift is %v", got, def.Triggers, def.Drift)
	}
	if got := def.GatewayTriggers[2].Body; got != insert {
		t.Errorf("trigger n1 has the body %s", got)
	}
	runOrRefuse(t, c, "DROP TABLE noted, plain")
}
