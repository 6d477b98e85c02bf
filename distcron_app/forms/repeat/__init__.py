"""The "Repeats" controls of the schedule form, and their conversion to and from model fields."""
