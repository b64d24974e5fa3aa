package cli

import (
	"cmp"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
)

// splitFlags holds the flags of "user set" that say how the user reads.
type splitFlags struct {
	mode      string
	atomicity string
	maxLag    time.Duration
}

func (f *splitFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.mode, "read-splitting", replicaread.Off.String(),
		"send reads to replicas: off, eventual or read-your-writes")
	cmd.Flags().StringVar(&f.atomicity, "read-atomicity", "",
		"which reads see whole transactions: off, statement, transaction, or \"\" for the database's setting")
	cmd.Flags().DurationVar(&f.maxLag, "max-replica-lag", replicaread.DefaultMaxLag,
		"send no split reads to a replica that lags by more than this")
}

// apply copies the flags that were given into req.
func (f *splitFlags) apply(cmd *cobra.Command, req *controlv1.SetUserRequest) error {
	mode, err := replicaread.ParseMode(f.mode)
	if err = cmp.Or(err, replicaread.CheckMaxLag(f.maxLag)); err != nil {
		return usagef("%v", err)
	}
	req.ReadSplitting = flagIfSet(cmd, "read-splitting", mode.String())
	req.ReadAtomicity = flagIfSet(cmd, "read-atomicity", f.atomicity)
	req.MaxReplicaLagSeconds = flagIfSet(cmd, "max-replica-lag", uint32(f.maxLag.Seconds()))
	return nil
}

// splittingText describes a user's read splitting for a table cell.
func splittingText(u *controlv1.UserInfo) string {
	p := replicaread.UserPolicy(u.GetReadSplitting(), u.GetMaxReplicaLagSeconds())
	if p.Mode == replicaread.Off {
		return p.Mode.String()
	}
	return fmt.Sprintf("%s (%s)", p.Mode, p.MaxLag)
}
