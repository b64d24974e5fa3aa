package throttle

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// MaxReplicaLag is the replication lag above which a copy stops writing to the replica's primary.
const MaxReplicaLag = 10 * time.Second

// ReplicaLag returns the lag of a replica minus its configured delay. It uses the primary's
// heartbeat if available, and Seconds_Behind_Source otherwise.
func ReplicaLag(s *tabletv1.FullStatus) time.Duration {
	r := s.GetReplication()
	if s.GetOwnType() == topov1.TabletType_TABLET_TYPE_PRIMARY || r.GetApplier() != "Yes" || r.GetReceiver() != "Yes" {
		return 0
	}
	lag := s.GetLag().GetHeartbeatLag().AsDuration()
	if s.GetLag().GetHeartbeatLag() == nil {
		lag = time.Duration(s.GetLag().GetSecondsBehind()) * time.Second
	}
	return lag - r.GetDelay().AsDuration()
}
