package fence

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Expendable starts an administrator's statement that a fence kills. Setting read_only would wait
// for it, perhaps for hours.
const Expendable = "/* pelorus:expendable */ "

// KillExpendable kills the statements that start with Expendable. It reports whether it has found
// any, which includes those that are still rolling back.
func KillExpendable(ctx context.Context, c Conn, fl *flavor.Flavor) (found bool, _ error) {
	// A client can send the same comment, but not with the account of this session.
	sessions, err := c.States(ctx, fl.StatesQuery()+" WHERE USER = SUBSTRING_INDEX(USER(), '@', 1) AND "+
		flavor.HasPrefixSQL("INFO", Expendable))
	if err != nil {
		return false, fmt.Errorf("list the index builds: %w", err)
	}
	for id := range sessions {
		if err := kill(ctx, c, fl, id); err != nil {
			return true, fmt.Errorf("kill an index build: %w", err)
		}
	}
	return len(sessions) > 0, nil
}
