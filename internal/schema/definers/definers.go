// Package definers finds out whether users that were dropped or renamed have left views or stored
// code behind. Those objects name the user's former server account, and fail from then on.
package definers

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// searchTimeout limits how long a server that is down or busy delays the answer.
const searchTimeout = 3 * time.Second

const lostDefinerText = "views or stored code fail without their definer %s; `pelorus doctor` lists them, " +
	"and `pelorus schema apply DATABASE --reassign-definers` repairs them"

// Primary is a server to search.
type Primary struct {
	Keyspace string
	// Query returns the values of a query's only column.
	Query func(ctx context.Context, sql string) ([]string, error)
}

// Warnings returns a warning for each of the users that is the definer of an object on one of the
// primaries. It skips a primary that fails or is slow, because the users are gone either way, and
// `pelorus doctor` reports the objects later.
func Warnings(ctx context.Context, users []grant.Name, primaries []Primary) (warnings []error) {
	if len(users) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	found := make([][]string, len(primaries))
	fanout.Do(fanout.Shards, primaries, func(i int, p Primary) {
		found[i], _ = p.Query(ctx, searchSQL(users, p.Keyspace))
	})
	for _, user := range users {
		for i, p := range primaries {
			if slices.Contains(found[i], definerOf(user, p.Keyspace)) {
				warnings = append(warnings, wire.Errorf(errno.NoSuchDefiner, lostDefinerText, user))
				break
			}
		}
	}
	return warnings
}

// definerOf returns the value of the servers' DEFINER columns for a user.
func definerOf(user grant.Name, keyspace string) string {
	return privilege.AccountName(user, keyspace) + "@%"
}

// searchSQL selects those definers among the users whose objects run with their privileges.
func searchSQL(users []grant.Name, keyspace string) string {
	var names, queries []string
	for _, user := range users {
		names = append(names, value.String(definerOf(user, keyspace)))
	}
	// Every user is the definer of a procedure in the sidecar database, until the agent drops it.
	condition := " <> " + value.String(flavor.Sidecar) + " AND DEFINER IN (" + strings.Join(names, ", ") + ")"
	for _, source := range []string{
		"VIEWS WHERE SECURITY_TYPE = 'DEFINER' AND TABLE_SCHEMA",
		"ROUTINES WHERE SECURITY_TYPE = 'DEFINER' AND ROUTINE_SCHEMA",
		"TRIGGERS WHERE TRIGGER_SCHEMA",
		"EVENTS WHERE EVENT_SCHEMA",
	} {
		queries = append(queries, "SELECT DEFINER FROM information_schema."+source+condition)
	}
	return strings.Join(queries, " UNION ")
}
