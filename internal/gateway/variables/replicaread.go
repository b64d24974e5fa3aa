package variables

import (
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
)

// addSplitMode assigns read_splitting. An empty value means DEFAULT.
func (v *Variables) addSplitMode(ch *pendingSet, value string) error {
	mode, err := replicaread.ParseMode(strings.Trim(value, `'"`))
	if value == "" {
		mode = v.back.ReplicaReads.Default.Mode
	} else if err != nil {
		return errcode.New(errcode.BadVariableValue, "read_splitting", value+" (off, eventual or read_your_writes)")
	}
	ch.after = append(ch.after, func() error { v.back.ReplicaReads.Mode = mode; return nil })
	return nil
}

// addMaxLag assigns max_replica_lag, in seconds. An empty value means DEFAULT.
func (v *Variables) addMaxLag(ch *pendingSet, value string) error {
	limit, err := time.ParseDuration(value + "s")
	if value == "" {
		limit = v.back.ReplicaReads.Default.MaxLag
	} else if err != nil || replicaread.CheckMaxLag(limit) != nil {
		return errcode.New(errcode.BadVariableValue, "max_replica_lag", value+" (seconds, from 1 to 86400)")
	}
	ch.after = append(ch.after, func() error { v.back.ReplicaReads.MaxLag = limit; return nil })
	return nil
}
