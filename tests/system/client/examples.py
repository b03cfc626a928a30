"""What each example program prints."""

from __future__ import annotations

TOLD = {
    "session": "others see ['online/ada', 'online/ada/mood']\nit dies with ['online/ada', 'online/ada/mood']\n"
    "afterwards []\n",
    "lock": "ada wrote\nbob wrote\ncyd wrote\nwritten 3 times\n",
    "leader": "leader ada\nleader bob\nleader None\n",
    "discovery": "10.0.0.7:25 eu\n10.0.0.8:25 us\nleft {}\n",
    "config": "color blue\nreload ['color', 'size']\ncolor red size 4\n",
    "counter": "counted 60\n",
    "tasks": "ada wrote\nbob wrote\ncyd wrote\ncandidates 1\nleader ada\n",
}
