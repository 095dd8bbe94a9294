//go:build !linux

package stores

import (
	"errors"
	"time"
)

func processorTime(int) (time.Duration, error) {
	return 0, errors.New("the processor time of the nodes can be read only on Linux")
}
